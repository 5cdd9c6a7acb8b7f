package concurrencytest_test

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

// The tests in this file have more watches in the past, or more events for them, than etcd serves in one pass.

func TestRun_ThousandsOfHeldLocks(t *testing.T) {
	testsize.Large(t)
	for _, compact := range []bool{false, true} {
		concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
			client, _ := etcd.Client()
			locks := concurrency.NewLocks(client)
			defer locks.Close(t.Context())
			var holders sync.WaitGroup
			defer holders.Wait()
			for i := range 2000 {
				holders.Go(func() {
					assert.NoError(t, locks.Do(t.Context(), strconv.Itoa(i), func(context.Context, *concurrency.Held) error {
						time.Sleep(time.Second)
						return nil
					}))
				})
			}
			if compact {
				time.Sleep(40 * time.Millisecond) // the locks are held, and not watched yet
				put(t, client)
				_, err := client.Compact(t.Context(), put(t, client))
				require.NoError(t, err)
			}
		})
	}
}

func TestRun_WatchOfALongHistory(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		const puts = 1100
		for range puts {
			put(t, client)
		}
		client.Watch(t.Context(), "quiet", clientv3.WithRev(1))
		events := client.Watch(t.Context(), "key", clientv3.WithRev(1))
		for n := 0; n < puts; {
			resp := <-events
			require.NotEmpty(t, resp.Events)
			n += len(resp.Events)
		}
	})
}

func put(t *testing.T, client *clientv3.Client) (rev int64) {
	resp, err := client.Put(t.Context(), "key", "")
	require.NoError(t, err)
	return resp.Header.Revision
}
