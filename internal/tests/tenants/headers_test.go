package tenants

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestHeaders_OnlyThoseThatMayNameATenantPreventBatches(t *testing.T) {
	const calls = 200
	header := func(key string) func(context.Context) context.Context {
		return func(ctx context.Context) context.Context { return metadata.AppendToOutgoingContext(ctx, key, "value") }
	}
	for name, c := range map[string]struct {
		attach  func(context.Context) context.Context
		batched bool
	}{
		"WithRequireLeader": {clientv3.WithRequireLeader, true},
		"request ID":        {header("x-request-id"), true},
		"baggage":           {header("baggage"), false},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t := b.T()
				var requests atomic.Int64
				p := newProcess(b, "plain", concurrency.Passive(grpc.WithChainUnaryInterceptor(countKV(&requests)))...)
				p.network.SetRoundTrip(virtual.RoundTrip{Min: 2 * time.Millisecond, Max: 2 * time.Millisecond})

				var all sync.WaitGroup
				for i := range calls {
					all.Go(func() {
						assert.NoError(t, concurrency.NewMutex(p.session, fmt.Sprint(name, i)).Lock(c.attach(t.Context())))
					})
				}
				all.Wait()
				require.Equal(t, c.batched, requests.Load() < calls, "%d requests", requests.Load())
			})
		})
	}
}
