package docs

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// TestIdleReplica_SendsWhatThePageSays counts the requests that docs/performance.md states for a large fleet.
func TestIdleReplica_SendsWhatThePageSays(t *testing.T) {
	idle := func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	}
	candidate := func(name string, opts ...concurrency.LeaderOption) func(context.Context, *clientv3.Client) error {
		return func(ctx context.Context, client *clientv3.Client) error {
			return concurrency.RunLeader(ctx, client, name, "", idle, opts...)
		}
	}
	for name, replica := range map[string]struct {
		perMinute int
		run       func(context.Context, *clientv3.Client) error
	}{
		"holder":                  {5, candidate("free")},
		"waiter":                  {5, candidate("taken")},
		"waiter that observes":    {5, candidate("taken", concurrency.WithStatus(new(concurrency.LeaderStatus)))},
		"waiter with TTL of 30 s": {10, candidate("taken", concurrency.WithTTL(30))},
		"observer": {2, func(ctx context.Context, client *clientv3.Client) error {
			for _, err := range concurrency.LeadersOf(ctx, client, "taken") {
				if err != nil {
					return err
				}
			}
			return ctx.Err()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			var requests atomic.Int64
			count := func(e virtual.Event) {
				if e.Client == "replica" && (e.What == virtual.Sent || e.What == virtual.Asked) {
					requests.Add(1)
				}
			}
			virtual.Run(t, virtual.Options{Trace: count}, func(b *virtual.Bubble) {
				t := b.T()
				client, _ := b.Client("replica")
				other, _ := b.Client("other")
				_, err := other.Put(t.Context(), "taken/1", "")
				require.NoError(t, err)
				ctx, stop := context.WithCancel(t.Context())
				running := etcdtest.Go(func() error { return replica.run(ctx, client) })

				b.Sleep(time.Minute)
				requests.Store(0)
				b.Sleep(20 * time.Minute)
				require.InEpsilon(t, replica.perMinute, float64(requests.Load())/20, 0.2) // the intervals have jitter
				stop()
				require.ErrorIs(t, running.Wait(t), context.Canceled)
			})
		})
	}
}
