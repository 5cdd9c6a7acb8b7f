package failover_test

import (
	"cmp"
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// elect lets the leader fail. The members lose the writes that they get before the election is over, and keep
// reads waiting until then.
func (c *cluster) elect(d time.Duration) {
	over := time.Now().Add(d)
	c.setAll(func(kind string) (time.Duration, error) {
		if left := time.Until(over); left <= 0 || kind != "Put" && kind != "Txn" && kind != "Authenticate" {
			return left, nil
		}
		return 7 * time.Second, rpctypes.ErrGRPCTimeout
	})
	for _, m := range c.members {
		m.elections.Add(1)
	}
}

func TestElection_LocksAreSentAgainAndWritesAreNot(t *testing.T) {
	for name, test := range map[string]struct {
		election time.Duration // over before a hedge
		password bool
	}{
		"Crash":             {400 * time.Millisecond, false},
		"CrashWithPassword": {400 * time.Millisecond, true},
		"HandOver":          {10 * time.Millisecond, false},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				var configure []func(*clientv3.Config)
				if test.password {
					configure = append(configure, withPassword(t, c))
				}
				client := c.client(configure...)
				locks := newLocks(t, client)
				within(t, moveTime, lock(locks))
				m := c.inUse(client)

				c.elect(test.election)
				write := etcdtest.Go(func() error { return put(client)(t.Context()) })
				within(t, test.election+moveTime, lock(locks))
				require.Same(t, m, c.inUse(client))
				require.ErrorIs(t, write.Wait(t), rpctypes.ErrTimeout)
			})
		})
	}
}

func TestElection_LoginIsSentAgain(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(withPassword(t, c))
		c.elect(time.Second)
		within(t, 2*time.Second, func(ctx context.Context) error {
			created := <-client.Watch(ctx, "key", clientv3.WithCreatedNotify())
			return cmp.Or(ctx.Err(), created.Err())
		})
	})
}

func TestElection_CommitOutlastsAHandOver(t *testing.T) {
	t.Run("Slow", func(t *testing.T) { commitDuringAHandOver(t, 900*time.Millisecond, 2*time.Second) })
	t.Run("ShortDeadline", func(t *testing.T) { commitDuringAHandOver(t, 100*time.Millisecond, 500*time.Millisecond) })
}

// The leader refuses writes while it hands over, and loses those that the followers forward.
func commitDuringAHandOver(t *testing.T, handOver, timeout time.Duration) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil)
		require.Zero(t, load(t, 3, time.Second, time.Second, get(client)))

		over := time.Now().Add(handOver)
		var writes atomic.Int64
		c.setAll(only(func(string) (time.Duration, error) {
			switch {
			case time.Now().After(over):
				return 0, nil
			case writes.Add(1) == 1:
				return 0, status.Error(codes.Unknown, "raft proposal dropped")
			}
			return 7 * time.Second, rpctypes.ErrGRPCTimeout
		}, "Txn"))
		within(t, timeout, func(ctx context.Context) error {
			_, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
				stm.Put("key", "value")
				return nil
			}, concurrency.WithAbortContext(ctx))
			return err
		})
	})
}

func TestElection_ClientLeavesAFrozenLeaderAsSoonAsItIsOver(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		leader := c.inUse(client)
		c.setAll(frozen)
		const election = 2 * time.Second
		time.AfterFunc(election, func() {
			for _, m := range c.except(leader) {
				m.set(nil)
			}
		})
		within(t, election+moveTime, get(client))
	})
}

func TestElection_CausesNoMove(t *testing.T) {
	for name, f := range map[string]fault{"Waits": frozen, "Refuses": refusing(rpctypes.ErrGRPCNoLeader)} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				client := c.client()
				m := c.inUse(client)
				// Probes require no leader, so they wait for one.
				c.setAll(func(kind string) (time.Duration, error) {
					if kind == "probe" {
						return frozen(kind)
					}
					return f(kind)
				})
				time.AfterFunc(1100*time.Millisecond, func() { c.setAll(nil) })
				require.Zero(t, load(t, 20, 250*time.Millisecond, 2*time.Second, get(client)))
				require.Same(t, m, c.inUse(client))
			})
		})
	}
}

// etcd's gRPC proxy answers serializable reads from its cache, with the term in which it has stored them.
func TestElection_CachedResponsesAreNoSignOfOne(t *testing.T) {
	cache := func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, serve grpc.UnaryHandler) (any, error) {
		resp, err := serve(ctx, req)
		if read, ok := req.(*pb.RangeRequest); ok && read.Serializable && err == nil {
			resp.(*pb.RangeResponse).Header.RaftTerm--
		}
		return resp, err
	}
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		locks := newLocks(t, client)
		within(t, moveTime, lock(locks))
		c.setAll(only(slow(20*time.Millisecond), "Txn"))
		reads := etcdtest.Go(func() error {
			load(t, 50, 10*time.Millisecond, time.Second, func(ctx context.Context) error {
				_, _ = client.Get(ctx, "key", clientv3.WithSerializable())
				return get(client)(ctx)
			})
			return nil
		})
		defer reads.Wait(t)
		within(t, moveTime, lock(locks))
	}, grpc.ChainUnaryInterceptor(cache))
}
