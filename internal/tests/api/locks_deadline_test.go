package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// requirePastDeadline checks that the deadline has passed in each form in which a program may hand it on.
func requirePastDeadline(t *testing.T, held *concurrency.Held) {
	t.Helper()
	deadline := held.Deadline()
	require.Negative(t, time.Until(deadline)-time.Minute, "a margin must not make it overflow")
	require.Negative(t, time.Until(deadline))
	require.Positive(t, deadline.Unix(), "the zero time and 0 mean that there is no deadline")
}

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
		requirePastDeadline(t, held)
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

func TestHeldDeadline_IsPastAfterAReleaseOrALoss(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		released := mustAcquire(t, s.Locks, "released")
		require.NoError(t, released.Release(t.Context()))
		requirePastDeadline(t, released)

		evicted := mustAcquire(t, s.Locks, "evicted")
		_, err := s.outside.Delete(t.Context(), evicted.Key())
		require.NoError(t, err)
		require.ErrorIs(t, cause(t, evicted.Ctx()), concurrency.ErrKeyDeleted)
		requirePastDeadline(t, evicted)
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
		requirePastDeadline(t, first) // although the session lives on for the other lock
		require.NoError(t, second.Release(t.Context()))
		require.NoError(t, closing.Wait(t))
	})
}
