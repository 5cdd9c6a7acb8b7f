package api_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/retry"
)

// cutOffMember sends every other request to a member that has lost its peers. Like etcd, that member
// refuses a request that requires a leader, and lets any other time out.
func cutOffMember() grpc.DialOption {
	var requests atomic.Int64
	return grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		switch {
		case requests.Add(1)%2 == 0:
			return invoke(ctx, method, req, reply, cc, opts...)
		case retry.RequiresLeader(ctx):
			return rpctypes.ErrGRPCNoLeader
		}
		retry.Sleep(ctx, 7*time.Second)
		return rpctypes.ErrGRPCTimeout
	})
}

func TestMemberWithoutALeader_DelaysNoCall(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, ctx := b.T(), b.T().Context()
		c, _ := b.Client("client", cutOffMember())
		quickly := func(call func() error) {
			t.Helper()
			require.NoError(t, within(t, 500*time.Millisecond, call))
		}
		var s *concurrency.Session
		quickly(func() (err error) { s, err = concurrency.NewSession(c); return err })
		locks := concurrency.NewLocks(c)
		quickly(func() error { return locks.Do(ctx, "lock", noWork) })
		quickly(func() error { return locks.Close(ctx) })

		e := concurrency.NewElection(s, "job")
		quickly(func() error { return e.Campaign(ctx, "v") })
		quickly(func() error { return e.Proclaim(ctx, "new") })
		quickly(func() error { _, err := e.Leader(ctx); return err })
		quickly(func() error { _, err := concurrency.Inspect(ctx, c, "job", concurrency.WithLeases()); return err })
		quickly(func() error {
			_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
				stm.Put("count", stm.Get("count")+"I")
				return nil
			})
			return err
		})
		outside, _ := b.Client("outside")
		require.Equal(t, "I", string(etcdtest.Keys(t, outside, "count")[0].Value))
		quickly(func() error { return e.Resign(ctx) })
		quickly(s.Close)
	})
}
