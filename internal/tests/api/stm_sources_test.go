package api_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// The tests in this file show that a function gets only what its own read could have returned.

// tenantKV gives each tenant that the metadata names its own keys.
type tenantKV struct{ clientv3.KV }

func (kv tenantKV) of(ctx context.Context) clientv3.KV {
	md, _ := metadata.FromOutgoingContext(ctx)
	return namespace.NewKV(kv.KV, md.Get("tenant")[0]+"/")
}

func (kv tenantKV) Txn(ctx context.Context) clientv3.Txn { return kv.of(ctx).Txn(ctx) }

func (kv tenantKV) Get(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	return kv.of(ctx).Get(ctx, key, opts...)
}

func TestSTM_GetsNoValueOfAnotherTenant(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		network.SetRoundTrip(virtual.RoundTrip{Min: 2 * time.Millisecond, Max: 3 * time.Millisecond})
		c.KV = tenantKV{c.KV}

		var calls sync.WaitGroup
		for _, tenant := range []string{"a", "b", "a", "b", "a", "b"} {
			ctx := metadata.AppendToOutgoingContext(t.Context(), "tenant", tenant)
			calls.Go(func() {
				for range 10 {
					_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
						assert.Contains(t, []string{"", tenant}, stm.Get("owner"))
						stm.Put("owner", tenant)
						return nil
					}, concurrency.WithAbortContext(ctx))
					assert.NoError(t, err)
				}
			})
		}
		calls.Wait()
	})
}

// The watch bypasses the KV, and so reports another key with the same name.
func TestRetry_TakesNoValueFromAnEvent(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, outside := client(t), client(t)
		c.KV = tenantKV{c.KV}
		_, err := outside.Put(t.Context(), "a/owner", "a")
		require.NoError(t, err)

		ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(t.Context(), "tenant", "a"))
		defer cancel()
		var seen []string
		call := etcdtest.Go(func() error {
			_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
				seen = append(seen, stm.Get("owner"))
				stm.Retry()
				return nil
			}, concurrency.WithAbortContext(ctx))
			return err
		})

		for _, op := range []clientv3.Op{clientv3.OpPut("owner", "nobody"), clientv3.OpDelete("owner")} {
			etcdtest.Settle()
			_, err = outside.Do(t.Context(), op)
			require.NoError(t, err)
		}
		etcdtest.Settle()
		cancel()
		require.ErrorIs(t, call.Wait(t), context.Canceled)
		require.Equal(t, []string{"a", "a", "a"}, seen)
	})
}
