package failover_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

func newLocks(t *testing.T, client *clientv3.Client) *concurrency.Locks {
	locks := concurrency.NewLocks(client, concurrency.WithTTL(10), concurrency.WithSafetyMargin(2*time.Second))
	t.Cleanup(func() { require.NoError(t, locks.Close(context.Background())) })
	return locks
}

func lock(locks *concurrency.Locks) func(context.Context) error {
	return func(ctx context.Context) error {
		return locks.Do(ctx, "lock", func(context.Context, *concurrency.Held) error { return nil })
	}
}

func TestMove_LocksDoNotNoticeABadMember(t *testing.T) {
	for name, f := range map[string]fault{
		"Frozen":   frozen,
		"Slow":     slow(time.Second),
		"NoLeader": refusing(rpctypes.ErrGRPCNoLeader),
		"Gateway":  refusing(status.Error(codes.Unavailable, "502 (Bad Gateway)")),
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				client := c.client()
				locks := newLocks(t, client)
				within(t, moveTime, lock(locks))
				c.inUse(client).set(f)
				require.Zero(t, load(t, 20, 20*time.Millisecond, moveTime, lock(locks)))
				etcdtest.WaitKeys(t, c.direct, "lock", 0)
			})
		})
	}
}

func TestMove_ReadsInFlightSucceedWithoutAWarning(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		lease, err := c.direct.Grant(t.Context(), 3600)
		require.NoError(t, err)
		var client *clientv3.Client
		for _, read := range []func(context.Context) error{
			func(ctx context.Context) error { return get(client)(ctx) },
			func(ctx context.Context) error {
				_, err := client.Txn(ctx).Then(clientv3.OpGet("a"), clientv3.OpGet("b")).Commit()
				return err
			},
			func(ctx context.Context) error {
				_, err := client.TimeToLive(ctx, lease.ID)
				return err
			},
		} {
			client = c.client()
			bad := c.inUse(client)
			bad.set(frozen)
			within(t, moveTime, read)
			bad.set(nil)
		}
		require.Empty(t, c.warnings.All())
	})
}

func TestMove_NewWatchRevealsABadMember(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		c.inUse(client).set(frozen)
		within(t, moveTime, func(ctx context.Context) error {
			<-client.Watch(ctx, "key", clientv3.WithCreatedNotify())
			return ctx.Err()
		})
	})
}

func TestMove_RequestsWithShortDeadlinesRevealABadMember(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		c.inUse(client).set(frozen)
		require.Equal(t, 1, load(t, 5, moveTime, 20*time.Millisecond, put(client)))
	})
}

func TestMove_SoonAfterAStallOfAllMembers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		bad := c.inUse(client)
		c.setAll(frozen)
		time.AfterFunc(600*time.Millisecond, func() { c.setAll(nil) })
		require.Zero(t, load(t, 100, 10*time.Millisecond, time.Second, get(client)))
		bad.set(frozen)
		within(t, moveTime, get(client))
	})
}

func TestMove_SkipsOtherBadMembers(t *testing.T) {
	for name, f := range map[string]fault{
		"Frozen":  frozen,
		"Learner": refusing(rpctypes.ErrGRPCNotSupportedForLearner),
		"Gateway": refusing(status.Error(codes.Unimplemented, "404 (Not Found)")),
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				client := c.client()
				bad := c.inUse(client)
				others := c.except(bad)
				bad.set(frozen)
				others[0].set(f)
				others[1].set(slow(10 * time.Millisecond))
				within(t, moveTime, get(client))
				require.Zero(t, others[0].count("Range"))
			})
		})
	}
}

func TestMove_MemberThatAnswersProbesButFailsWrites(t *testing.T) {
	for name, f := range map[string]fault{"Stalls": frozen, "Refuses": refusing(rpctypes.ErrGRPCRequestTooManyRequests)} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				client := c.client()
				c.inUse(client).set(only(f, "Put"))
				const interval = 250 * time.Millisecond
				require.LessOrEqual(t, load(t, 40, interval, 2*time.Second, put(client)), int((time.Second+moveTime)/interval)+1)
			})
		})
	}
}

// A large response may hold up the probes on its connection, whichever member sends it.
func TestMove_ReadThatSlowsDownEachMemberSucceeds(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		c.inUse(client)
		for _, m := range c.members {
			var busy atomic.Int64
			m.set(func(kind string) (time.Duration, error) {
				if kind == "Range" {
					busy.Store(time.Now().Add(600 * time.Millisecond).UnixNano())
				}
				return time.Until(time.Unix(0, busy.Load())), nil
			})
		}
		within(t, 2*moveTime+600*time.Millisecond, get(client))
		require.Equal(t, 3, c.count("Range"))
	})
}
