package main

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

// All orders get an item at the same moment, and none waits for another.
func TestShop_AThousandOrders(t *testing.T) {
	testsize.Large(t)
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		replicas := []replica{newReplica(t, etcd, 5*time.Second), newReplica(t, etcd, 5*time.Second)}
		want := map[string]string{}
		var requests sync.WaitGroup
		for i := range 1000 {
			order, item := fmt.Sprint(i), fmt.Sprint("book", i)
			want["orders/"+order] = item + "\n"
			requests.Go(func() { assert.Equal(t, http.StatusNoContent, replicas[i%2].post(order, item)) })
		}
		requests.Wait()

		stored := map[string]string{}
		for _, kv := range etcdtest.Keys(t, replicas[0].client, "orders/") {
			stored[string(kv.Key)] = string(kv.Value)
		}
		require.Equal(t, want, stored)
		etcdtest.WaitKeys(t, replicas[0].client, "", len(want)) // no lock is left
	})
}

// One order gets more items at once than it can take in time. Callers who are told that it is busy try again.
func TestShop_AThousandItems(t *testing.T) {
	testsize.Large(t)
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		replicas := []replica{newReplica(t, etcd, 0), newReplica(t, etcd, 0)}
		var items []string
		var retries atomic.Int64
		var requests sync.WaitGroup
		for i := range 1000 {
			item := fmt.Sprint(i)
			items = append(items, item)
			requests.Go(func() {
				status := replicas[i%2].post("a", item)
				for status == http.StatusConflict {
					retries.Add(1)
					status = replicas[i%2].post("a", item)
				}
				assert.Equal(t, http.StatusNoContent, status)
			})
		}
		requests.Wait()

		stored := etcdtest.Keys(t, replicas[0].client, "orders/a")[0].Value
		require.ElementsMatch(t, items, strings.Fields(string(stored)))
		require.Positive(t, retries.Load())
	})
}
