package api_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// Behind a wrapper, no call inherits a place. The queue takes 14 s or more, so only a call with most of 20 s left gets through.
func TestOverload_CallsThatMayNotShareStillGetTurns(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		ctx, cancel := context.WithCancel(t.Context())
		var all sync.WaitGroup
		for range 5 {
			rival := concurrency.NewMutex(session(t, s.outside), "lock")
			all.Go(func() {
				for rival.Lock(ctx) == nil {
					time.Sleep(3500 * time.Millisecond)
					assert.NoError(t, rival.Unlock(t.Context()))
				}
			})
		}

		client, _ := s.Client("wrapped")
		client.KV = struct{ clientv3.KV }{client.KV}
		locks := concurrency.NewLocks(client)
		var turns atomic.Int64
		ask := func(maxWait time.Duration) {
			all.Go(func() {
				if locks.Do(ctx, "lock", noWork, concurrency.MaxWait(maxWait)) == nil {
					turns.Add(1)
				}
			})
			time.Sleep(100 * time.Millisecond)
		}
		for range 300 {
			ask(20 * time.Second)
			for range 9 {
				ask(2 * time.Second)
			}
		}
		cancel()
		all.Wait()

		require.NoError(t, locks.Close(t.Context()))
		require.GreaterOrEqual(t, turns.Load(), int64(8))
	})
}
