package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/examples/internal/service"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/tests/docs/writes"
)

func newLimiter(t *testing.T, etcd *concurrencytest.Server, inFlight int) (limiter, *concurrencytest.Network) {
	client, network := etcd.Client()
	locks := concurrency.NewLocks(client, concurrency.WithTTL(10))
	t.Cleanup(func() { service.Close(locks) })
	return limiter{client, locks, nil, "backend", inFlight, 20}, network
}

func get(h http.Handler) (status int) {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
	return w.Code
}

func TestLimiter_ReplicasShareTheLimit(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		var now, served, refused atomic.Int64
		backend := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			if n := now.Add(1); n > 5 {
				t.Errorf("%d requests at once", n)
			}
			time.Sleep(2 * time.Second)
			now.Add(-1)
		})
		var all sync.WaitGroup
		for range 2 {
			l, network := newLimiter(t, etcd, 5)
			network.SetLatency(time.Millisecond)
			h := l.limit(backend)
			for range 100 {
				all.Go(func() {
					w := httptest.NewRecorder()
					h.ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
					if w.Code == http.StatusOK {
						served.Add(1)
					} else {
						refused.Add(1)
					}
				})
			}
		}
		all.Wait()
		if served.Load() < 10 || refused.Load() < 100 {
			t.Errorf("served %d, refused %d", served.Load(), refused.Load())
		}
	})
}

// A request is canceled when its permit is lost, before another one can get that permit.
func TestLimiter_LostPermitCancelsItsRequest(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		l, network := newLimiter(t, etcd, 1)
		begin := time.Now()
		var cause error
		var took time.Duration
		h := l.limit(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			network.Stall(time.Minute)
			<-r.Context().Done()
			cause, took = context.Cause(r.Context()), time.Since(begin)
		}))
		h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil))
		if !errors.Is(cause, concurrency.ErrSessionExpired) {
			t.Errorf("the request ended with %v", cause)
		}
		if took.Round(10*time.Millisecond) > 10*time.Second {
			t.Errorf("the request went on for %v", took)
		}

		time.Sleep(time.Minute)
		w := httptest.NewRecorder()
		l.limit(http.NotFoundHandler()).ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
		require.Equal(t, http.StatusNotFound, w.Code, "the backend is reached with a new session")
	})
}

func TestLimiter_ShutdownFinishesRequests(t *testing.T) {
	client := etcdtest.New(t).Client(t)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	ctx, shutDown := context.WithCancel(t.Context())
	defer shutDown()
	backend := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		shutDown()
		etcdtest.Settle()
	}))
	defer backend.Close()
	var traced atomic.Bool
	trace := concurrency.WithSTMTrace(&concurrency.Trace{Attempt: func(concurrency.Attempt) { traced.Store(true) }})
	env := service.Env{Client: client, Listener: listener, STMOptions: []concurrency.STMOption{trace}}
	running := etcdtest.Go(func() error { return run(ctx, env, backend.Listener.Addr().String()) })

	resp, err := http.Get("http://" + listener.Addr().String())
	require.NoError(t, err)
	defer resp.Body.Close()
	require.Equal(t, http.StatusOK, resp.StatusCode)
	require.NoError(t, running.Wait(t))
	require.True(t, traced.Load(), "the transaction is traced")
	etcdtest.WaitLeases(t, client, 0)
}

func TestLimiter_FaultyWrites(t *testing.T) {
	writes.Run(t, "limits/", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		locks := concurrency.NewLocks(client)
		defer service.Close(locks)
		h := limiter{client, locks, nil, "backend", 1, 20}.limit(http.NotFoundHandler())
		faults.DelayNext(time.Hour)
		require.Equal(t, http.StatusServiceUnavailable, get(h))
		require.Equal(t, http.StatusNotFound, get(h))
		require.False(t, faults.Deliver(t), "the count was turned back")

		faults.Refuse()
		require.Equal(t, http.StatusServiceUnavailable, get(h))
		require.Equal(t, 3, faults.Count())
	})
}

func TestLimiter_ForgetsTheCountOfAClockThatWasAhead(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		l, _ := newLimiter(t, etcd, 1)
		for ahead, want := range map[time.Duration]error{time.Second: errRateExceeded, time.Hour: nil} {
			_, err := l.client.Put(t.Context(), "limits/backend", fmt.Sprint(time.Now().Add(ahead).Unix(), l.perSecond))
			require.NoError(t, err)
			require.Equal(t, want, l.count(t.Context()), "%v ahead", ahead)
		}
	})
}
