package main

// TestGuide adds this file to the guide's service. TestFaultyWrites runs in virtual time.

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/tests/docs/writes"
)

func TestFaultyWrites(t *testing.T) {
	writes.Run(t, "shipped/", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		s := service{client, concurrency.NewLocks(client), warehouse}
		defer s.locks.Close(context.Background())
		post := func(order string) int {
			w := httptest.NewRecorder()
			s.ServeHTTP(w, httptest.NewRequest("POST", "/ship?order="+order, nil))
			return w.Code
		}
		faults.DelayNext(time.Hour)
		hung := make(chan int)
		go func() { hung <- post("1") }()
		time.Sleep(time.Millisecond)
		next := post("1")
		require.Equal(t, http.StatusInternalServerError, <-hung)
		require.Equal(t, http.StatusOK, next, "a write gives up before the next caller does")
		require.False(t, faults.Deliver(t))

		faults.Refuse()
		require.Equal(t, http.StatusInternalServerError, post("2"))
		require.Equal(t, 3, faults.Count())
	})
}

func TestMissingOrder(t *testing.T) {
	w := httptest.NewRecorder()
	service{}.ServeHTTP(w, httptest.NewRequest("POST", "/ship", nil))
	require.Equal(t, http.StatusBadRequest, w.Code)
}
