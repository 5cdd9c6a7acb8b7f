package main

// TestGuide adds this file to the guide's service. The tests with an etcd run in virtual time.

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/tests/docs/writes"
)

func (s service) post(order string) (status int) {
	w := httptest.NewRecorder()
	s.ServeHTTP(w, httptest.NewRequest("POST", "/ship?order="+order, nil))
	return w.Code
}

// newReplica returns a service with the options of the guide.
func newReplica(t *testing.T, client *clientv3.Client, warehouse func(context.Context, string, int64) error) service {
	locks := concurrency.NewLocks(client, sessionOptions(new(concurrency.Trace))...)
	t.Cleanup(func() { locks.Close(context.Background()) })
	return service{client, locks, warehouse}
}

// Two replicas get each of the orders, all at the same time.
func TestAThousandOrders(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		var shipments atomic.Int64
		count := func(context.Context, string, int64) error {
			shipments.Add(1)
			time.Sleep(100 * time.Millisecond)
			return nil
		}

		var requests sync.WaitGroup
		for range 2 {
			client, _ := etcd.Client()
			s := newReplica(t, client, count)
			for order := range 1000 {
				requests.Go(func() { assert.Equal(t, http.StatusOK, s.post(strconv.Itoa(order))) })
			}
		}
		requests.Wait()

		client, _ := etcd.Client()
		require.Len(t, etcdtest.Keys(t, client, "shipped/"), 1000)
		require.EqualValues(t, 1000, shipments.Load())
	})
}

// A replica is paused as it marks the order as shipped. Its write arrives between the read and the write of its successor.
func TestPausedHolder(t *testing.T) {
	writes.RunScene(t, "shipped/", func(t *testing.T, s writes.Scene) {
		var formerToken int64
		former := newReplica(t, s.Client, func(_ context.Context, _ string, token int64) error {
			formerToken = token
			s.Faults.DelayNext(time.Hour)
			s.Network.Stall(40 * time.Second)
			return nil
		})
		require.Equal(t, http.StatusInternalServerError, former.post("42"))
		time.Sleep(time.Minute)

		var successorToken int64
		successor := newReplica(t, s.Other, func(_ context.Context, _ string, token int64) error {
			successorToken = token
			require.False(t, s.Faults.Deliver(t), "the write of a former holder was applied")
			return nil
		})
		require.Equal(t, http.StatusOK, successor.post("42"))
		require.Greater(t, successorToken, formerToken)
		require.Equal(t, http.StatusOK, former.post("42"), "the replica works again after its pause")
	})
}

func TestFaultyWrites(t *testing.T) {
	writes.Run(t, "shipped/", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		s := service{client, concurrency.NewLocks(client), warehouse}
		defer s.locks.Close(context.Background())
		faults.DelayNext(time.Hour)
		hung := make(chan int)
		go func() { hung <- s.post("1") }()
		time.Sleep(time.Millisecond)
		next := s.post("1")
		require.Equal(t, http.StatusInternalServerError, <-hung)
		require.Equal(t, http.StatusOK, next, "a write gives up before the next caller does")
		require.False(t, faults.Deliver(t))

		faults.Refuse()
		require.Equal(t, http.StatusInternalServerError, s.post("2"))
		require.Equal(t, 3, faults.Count())
	})
}

func TestMissingOrder(t *testing.T) {
	w := httptest.NewRecorder()
	service{}.ServeHTTP(w, httptest.NewRequest("POST", "/ship", nil))
	require.Equal(t, http.StatusBadRequest, w.Code)
}
