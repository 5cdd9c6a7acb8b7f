package main

import (
	"context"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/examples/internal/service"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/tests/docs/writes"
)

// A holder has read the order, and is paused when its context can no longer keep the write from being sent.
func TestShop_PausedHolder(t *testing.T) {
	writes.RunScene(t, "orders/", func(t *testing.T, s writes.Scene) {
		var tokens []int64
		open := func(client *clientv3.Client, pause func()) replica {
			locks := concurrency.NewLocks(client, concurrency.WithTTL(10))
			t.Cleanup(func() { service.Close(locks) })
			return replica{shop: shop{client, locks, func(_ context.Context, _, _ string, token int64) error {
				tokens = append(tokens, token)
				pause()
				return nil
			}}}
		}
		paused := open(s.Client, sync.OnceFunc(func() {
			s.Faults.DelayNext(time.Hour)
			s.Network.Stall(time.Minute)
		}))
		successor := open(s.Other, func() {})

		require.Equal(t, http.StatusInternalServerError, paused.post("a", "book"))
		etcdtest.WaitLeases(t, s.Other, 0)
		require.Equal(t, http.StatusNoContent, successor.post("a", "pen"))
		require.Less(t, tokens[0], tokens[1], "the warehouse can tell which holder is late")

		time.Sleep(time.Minute)
		require.False(t, s.Faults.Deliver(t), "the late write has replaced the order")
		require.Equal(t, http.StatusNoContent, paused.post("a", "ink"))
		require.Equal(t, "pen\nink\n", string(etcdtest.Keys(t, s.Other, "orders/a")[0].Value))
	})
}
