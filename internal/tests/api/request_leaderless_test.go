package api_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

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

// leaderless returns a client whose members all lack a leader while lost is true. It counts their refusals.
func leaderless(b *virtual.Bubble, wrapped bool) (c *clientv3.Client, lost *atomic.Bool, refusals *atomic.Int64) {
	lost, refusals = new(atomic.Bool), new(atomic.Int64)
	c, _ = b.Client("client", grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		switch {
		case !lost.Load():
			return invoke(ctx, method, req, reply, cc, opts...)
		case retry.RequiresLeader(ctx):
			refusals.Add(1)
			return rpctypes.ErrGRPCNoLeader
		}
		if retry.Sleep(ctx, 7*time.Second); ctx.Err() != nil {
			return status.FromContextError(ctx.Err()).Err()
		}
		return rpctypes.ErrGRPCTimeout
	}))
	if wrapped {
		counted(b.T(), c)
	}
	return c, lost, refusals
}

func TestClusterWithoutALeader_GetsFewRequests(t *testing.T) {
	t.Parallel()
	calls := map[string]func(context.Context, *concurrency.Session) error{
		"Leader": func(ctx context.Context, s *concurrency.Session) error {
			_, err := concurrency.NewElection(s, "job").Leader(ctx)
			return err
		},
		"Leaders": func(ctx context.Context, s *concurrency.Session) (err error) {
			for _, err = range concurrency.LeadersOf(ctx, s.Client(), "job") {
			}
			return err
		},
		"Inspect": func(ctx context.Context, s *concurrency.Session) error {
			_, err := concurrency.Inspect(ctx, s.Client(), "job")
			return err
		},
		"NewSTM": func(ctx context.Context, s *concurrency.Session) error {
			_, err := concurrency.NewSTM(s.Client(), func(stm concurrency.STM) error { stm.Get("key"); return nil }, concurrency.WithAbortContext(ctx))
			return err
		},
		"NewSession": func(ctx context.Context, s *concurrency.Session) error {
			_, err := concurrency.NewSession(s.Client(), concurrency.WithContext(ctx))
			return err
		},
		"WithLease": func(ctx context.Context, s *concurrency.Session) error {
			_, err := concurrency.NewSession(s.Client(), concurrency.WithContext(ctx), concurrency.WithLease(s.Lease()))
			return err
		},
		"Close": func(ctx context.Context, s *concurrency.Session) error { return s.CloseContext(ctx) },
	}
	for name, call := range calls {
		for suffix, wrapped := range map[string]bool{"": false, "/Wrapped": true} {
			t.Run(name+suffix, func(t *testing.T) {
				virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
					t := b.T()
					c, lost, refusals := leaderless(b, wrapped)
					s, err := concurrency.NewSession(c)
					require.NoError(t, err)
					b.Sleep(2 * time.Second)
					lost.Store(true)
					ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
					defer cancel()
					require.ErrorIs(t, call(ctx, s), context.DeadlineExceeded)
					require.LessOrEqual(t, refusals.Load(), int64(20))
				})
			})
		}
	}
}

func TestMemberWithoutALeader_DelaysNoReadOfAWrappedClient(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		c, network := b.Client("client", cutOffMember())
		counted(t, c)
		network.SetRoundTrip(virtual.RoundTrip{Min: 80 * time.Millisecond, Max: 80 * time.Millisecond})
		for range 10 {
			require.NoError(t, within(t, time.Second, func() error {
				s, err := concurrency.NewSession(c)
				if err != nil {
					return err
				}
				_, err = concurrency.Inspect(t.Context(), c, "job")
				return errors.Join(err, s.Close())
			}))
			b.Sleep(2 * time.Second)
		}
	})
}

func TestClusterWithoutALeader_ProclaimGetsTheErrorOfItsMember(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		c, lost, _ := leaderless(b, false)
		e := concurrency.NewElection(session(t, c), "job")
		require.NoError(t, e.Campaign(t.Context(), "old"))

		lost.Store(true)
		defer lost.Store(false)
		require.Equal(t, rpctypes.ErrTimeout, within(t, 13*time.Second, func() error { return e.Proclaim(t.Context(), "new") }))
	})
}
