package main

import (
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
)

// A request is paused with the only permit. It is canceled, but until it notices that, one request too many is in flight.
func TestLimiter_PausedHolder(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		paused, network := newLimiter(t, etcd, 1)
		successor, _ := newLimiter(t, etcd, 1)
		instant := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})

		late, finishLate := startRequest(t, paused)
		network.Stall(20 * time.Second)
		require.Equal(t, http.StatusServiceUnavailable, get(successor.limit(instant)), "the lease has not expired yet")

		time.Sleep(3 * time.Second)
		next, finishNext := startRequest(t, successor)
		require.ErrorIs(t, context.Cause(late), concurrency.ErrSessionExpired)

		time.Sleep(15 * time.Second)
		require.Equal(t, http.StatusOK, finishLate(), "the backend's response stands")
		require.Equal(t, http.StatusServiceUnavailable, get(paused.limit(instant)), "the late release frees no permit")
		require.NoError(t, next.Err())

		require.Equal(t, http.StatusOK, finishNext())
		require.Equal(t, http.StatusOK, get(paused.limit(instant)))
	})
}

// startRequest returns the context of a request that has reached the backend. It stays there until finish is called.
func startRequest(t *testing.T, l limiter) (ctx context.Context, finish func() (status int)) {
	t.Helper()
	blocked, unblock := context.WithCancel(t.Context())
	arrived, responded := make(chan context.Context), make(chan int, 1)
	backend := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		arrived <- r.Context()
		<-blocked.Done()
	})
	go func() { responded <- get(l.limit(backend)) }()

	select {
	case ctx = <-arrived:
	case status := <-responded:
		t.Fatalf("the request was refused with status %d", status)
	}
	return ctx, func() int {
		unblock()
		return <-responded
	}
}
