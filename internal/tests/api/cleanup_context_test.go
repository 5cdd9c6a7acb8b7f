package api_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// A pooledContext counts how often its values are read after the handler has returned. Gin and Fiber reuse theirs then.
type pooledContext struct {
	context.Context
	returned  atomic.Bool
	lateReads atomic.Int64
}

func (c *pooledContext) Value(key any) any {
	if c.returned.Load() {
		c.lateReads.Add(1)
		return nil
	}
	return c.Context.Value(key)
}

func TestCleanup_TakesTheMetadataBeforeItsCallReturns(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		var withMetadata atomic.Int64
		c, network := b.Client("client", grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			txn, _ := req.(*pb.TxnRequest)
			deletes := len(txn.GetSuccess()) > 0 && txn.Success[0].GetRequestDeleteRange() != nil
			if md, _ := metadata.FromOutgoingContext(ctx); deletes && md["user"] != nil {
				withMetadata.Add(1)
			}
			return invoke(ctx, method, req, reply, cc, opts...)
		}))

		// A cleanup that read the context itself would race with the return of its call, and sometimes win.
		for range 10 {
			locks := concurrency.NewLocks(c)
			ctx := &pooledContext{Context: metadata.AppendToOutgoingContext(context.Background(), "user", "first")}
			require.NoError(t, locks.Do(ctx, "lock", func(context.Context, *concurrency.Held) error {
				withMetadata.Store(0)
				network.Stall(1500 * time.Millisecond)
				return nil
			}))
			ctx.returned.Store(true)

			b.Sleep(time.Second)
			require.Zero(t, ctx.lateReads.Load())
			require.EqualValues(t, 2, withMetadata.Load(), "the release and its cleanup")
			require.Empty(t, etcdtest.Keys(t, c, "lock/"))
			require.NoError(t, locks.Close(t.Context()))
		}
	})
}
