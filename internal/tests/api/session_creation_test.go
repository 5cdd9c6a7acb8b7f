package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestCreationTimeout_LimitsTheWait(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		lease := granted(t, c, 3600)
		network.Stall(10 * time.Minute)
		defer time.Sleep(10 * time.Minute)

		for _, tc := range []struct {
			timeout time.Duration
			option  concurrency.SessionOption
		}{
			{time.Second, concurrency.WithTTL(5)},
			{3 * time.Minute, concurrency.WithTTL(5)},
			{time.Second, concurrency.WithLease(lease)},
			{time.Second, concurrency.WithCreationTimeout(0)},
			{time.Second, concurrency.WithCreationTimeout(-time.Second)},
		} {
			began := time.Now()
			_, err := concurrency.NewSession(c, concurrency.WithCreationTimeout(tc.timeout), tc.option)
			require.Equal(t, context.DeadlineExceeded, err)
			require.Equal(t, tc.timeout, time.Since(began))
		}
	})
}

func TestCreationTimeout_TellsTheTraceWhy(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		c, lost, _ := leaderless(b, false)
		lost.Store(true)
		failures := make(chan error, 10)
		trace := concurrency.WithTrace(&concurrency.Trace{OpenFailed: func(e concurrency.SessionEvent) { failures <- e.Err }})

		_, err := concurrency.NewSession(c, concurrency.WithCreationTimeout(time.Second), trace)
		require.Equal(t, context.DeadlineExceeded, err)
		require.Len(t, failures, 1)
		failure := <-failures
		require.ErrorIs(t, failure, context.DeadlineExceeded)
		require.ErrorContains(t, failure, "no leader")

		parent, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err = concurrency.NewSession(c, concurrency.WithCreationTimeout(time.Minute), concurrency.WithContext(parent), trace)
		require.Equal(t, context.DeadlineExceeded, err)
		require.Empty(t, failures, "the program has ended the session")
	})
}

func TestCreationTimeout_DoesNotEndTheSession(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		s := session(t, c, concurrency.WithCreationTimeout(time.Second))
		time.Sleep(3 * s.TTL())
		require.NoError(t, s.Health())

		lease := s.Lease()
		require.NoError(t, s.Close())
		require.False(t, lives(t, c, lease))
	})
}

func TestCreationTimeout_IsIgnoredByLocksAndRunLeader(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		network.SetRoundTrip(virtual.RoundTrip{Min: time.Second, Max: time.Second})
		tooShort := concurrency.WithCreationTimeout(time.Millisecond)

		require.NoError(t, openLocks(t, c, tooShort).Do(t.Context(), "lock", noWork))
		require.NoError(t, concurrency.RunLeader(t.Context(), c, "job", "me", func(context.Context, *concurrency.Election) error { return nil }, tooShort))
	})
}
