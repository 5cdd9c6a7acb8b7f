//go:build !check

// make test runs these tests, so make doc-examples leaves them out.

package docs

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

func TestBook_AThousandTimes(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		for i := range 1000 {
			require.NoError(t, attempt(t, client, func(stm concurrency.STM) error { return book(stm, strconv.Itoa(i/4), strconv.Itoa(i)) }))
		}
		require.Len(t, etcdtest.Keys(t, client, "bookings/"), 1000)
	})
}

func TestTransferOnce_AThousandTransfers(t *testing.T) {
	testsize.Large(t)
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		for range 2 {
			forAThousand(t, func(id string) error {
				return attempt(t, client, func(stm concurrency.STM) error { return transferOnce(stm, id) })
			})
			requireValue(t, client, "count", "1000")
		}
	})
}

func TestUnderALock_AThousandTimes(t *testing.T) {
	testsize.Large(t)
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		locks := concurrency.NewLocks(client)
		defer locks.Close(t.Context())
		forAThousand(t, func(string) error { return errors.Join(underALock(t.Context(), client, locks, "lock", increment)) })
		requireValue(t, client, "count", "1000")
	})
}

func TestGiveWay_AThousandTransactions(t *testing.T) {
	testsize.Large(t)
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		locks := concurrency.NewLocks(client)
		defer locks.Close(t.Context())
		long, err := locks.Acquire(t.Context(), "locks/sum")
		require.NoError(t, err)

		var short sync.WaitGroup
		for range 1000 {
			short.Go(func() { assert.NoError(t, giveWay(client)) })
		}
		time.Sleep(time.Second)
		assert.Empty(t, etcdtest.Keys(t, client, "count"))

		require.NoError(t, long.Release(t.Context()))
		short.Wait()
		requireValue(t, client, "count", "1000")
	})
}

func TestDoWithPermit_AThousandOrders(t *testing.T) {
	testsize.Large(t)
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		locks := concurrency.NewLocks(client)
		defer locks.Close(t.Context())
		var running, done atomic.Int64
		work := func(context.Context, *concurrency.Held) error {
			assert.LessOrEqual(t, running.Add(1), int64(5))
			defer running.Add(-1)
			time.Sleep(10 * time.Millisecond)
			done.Add(1)
			return nil
		}

		forAThousand(t, func(order string) error { return doWithPermit(t.Context(), locks, order, work) })
		require.EqualValues(t, 1000, done.Load())
		etcdtest.WaitKeys(t, client, "", 0)
	})
}

func TestCheckpoint_AThousandTimes(t *testing.T) {
	testsize.Large(t)
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		require.NoError(t, concurrency.RunLeader(t.Context(), client, "leader", "", func(ctx context.Context, e *concurrency.Election) error {
			for i := range 1000 {
				require.NoError(t, checkpoint(ctx, e, strconv.Itoa(i+1)))
			}
			return nil
		}))
		requireValue(t, client, "checkpoints/cleaner", "1000")
	})
}

// forAThousand calls handle with a thousand IDs, ten at a time.
func forAThousand(t *testing.T, handle func(id string) error) {
	var callers sync.WaitGroup
	for caller := range 10 {
		callers.Go(func() {
			for i := range 100 {
				assert.NoError(t, handle(strconv.Itoa(100*caller+i)))
			}
		})
	}
	callers.Wait()
}
