package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestHeldDeadline_IsWhenAnOutageEndsTheLock(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		held := mustAcquire(t, s.Locks, "lock")
		first := held.Deadline()
		require.Equal(t, s.current().Deadline(), first)
		s.Sleep(20 * time.Second)
		last := held.Deadline()
		require.True(t, last.After(first), "renewals postpone it")

		s.network.Stall(time.Minute)
		<-held.Ctx().Done()
		require.Zero(t, time.Since(last))
		require.Zero(t, held.Deadline())
	}, concurrency.WithTTL(10))
}

func TestHeldDeadline_IsThatOfAnExtraSession(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := withRole(s, concurrency.WithTTL(60))
		onMain := holdMany(t, p.Locks, 0, 1)[0]
		s.Sleep(time.Second)
		onExtra := holdMany(t, p.Locks, 1, 50)[48]
		deadline := onExtra.Deadline()
		require.NotEqual(t, onMain.Deadline(), deadline)

		p.network.Stall(2 * time.Minute)
		<-onExtra.Ctx().Done()
		require.Zero(t, time.Since(deadline))
	})
}

func TestHeldDeadline_IsZeroAfterAReleaseOrALoss(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		released := mustAcquire(t, s.Locks, "released")
		require.NoError(t, released.Release(t.Context()))
		require.Zero(t, released.Deadline())

		evicted := mustAcquire(t, s.Locks, "evicted")
		_, err := s.outside.Delete(t.Context(), evicted.Key())
		require.NoError(t, err)
		require.ErrorIs(t, cause(t, evicted.Ctx()), concurrency.ErrKeyDeleted)
		require.Zero(t, evicted.Deadline())
	})
}

func TestHeldDeadline_OutlastsCloseUntilTheRelease(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		first, second := mustAcquire(t, s.Locks, "first"), mustAcquire(t, s.Locks, "second")
		closing := etcdtest.Go(func() error { return s.Locks.Close(context.Background()) })
		require.ErrorIs(t, cause(t, first.Ctx()), concurrency.ErrClosed)
		s.Sleep(2 * time.Minute)
		require.Positive(t, time.Until(first.Deadline()))

		require.NoError(t, first.Release(t.Context()))
		require.Zero(t, first.Deadline(), "although the session lives on for the other lock")
		require.NoError(t, second.Release(t.Context()))
		require.NoError(t, closing.Wait(t))
	})
}
