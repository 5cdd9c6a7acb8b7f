package failover_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// renewal is the interval at which a session with a TTL of 10 s renews its lease.
const renewal = 10 * time.Second / 3

func TestIdle_HolderAndLeaderOutlastABadMember(t *testing.T) {
	for name, f := range map[string]fault{"Frozen": frozen, "StallsRenewals": only(frozen, "LeaseKeepAlive")} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				client := c.client()
				ctx, cancel := context.WithCancel(t.Context())
				terms := make(chan context.Context, 10)
				idle := func(ctx context.Context) error {
					terms <- ctx
					<-ctx.Done()
					return ctx.Err()
				}
				locks := newLocks(t, client)
				holder := etcdtest.Go(func() error {
					return locks.Do(ctx, "lock", func(ctx context.Context, _ *concurrency.Held) error { return idle(ctx) })
				})
				leader := etcdtest.Go(func() error {
					return concurrency.RunLeader(ctx, client, "leader", "me", idle, concurrency.WithTTL(10))
				})
				first, second := <-terms, <-terms
				time.Sleep(renewal + time.Second)

				c.inUse(client).set(f)
				time.Sleep(30 * time.Second)
				require.NoError(t, first.Err())
				require.NoError(t, second.Err())
				cancel()
				require.ErrorIs(t, holder.Wait(t), context.Canceled)
				require.ErrorIs(t, leader.Wait(t), context.Canceled)
			})
		})
	}
}

func TestIdle_WaiterGetsTheLockByItsNextRenewal(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		held, err := newLocks(t, c.direct).Acquire(t.Context(), "lock")
		require.NoError(t, err)
		client := c.client()
		locks := newLocks(t, client)
		waiter := etcdtest.Go(func() error { return lock(locks)(t.Context()) })
		time.Sleep(renewal + time.Second)

		c.inUse(client).set(frozen)
		require.NoError(t, held.Release(t.Context()))
		released := time.Now()
		require.NoError(t, waiter.Wait(t))
		require.Less(t, time.Since(released), renewal)
	})
}

func TestIdle_RenewalRevealsABadMember(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
		require.NoError(t, err)
		defer session.Close()
		time.Sleep(renewal + moveTime)

		c.inUse(client).set(frozen)
		time.Sleep(renewal)
		within(t, time.Millisecond, put(client))
	})
}

// etcd's gRPC proxy responds to a renewal when it has renewed the lease by its own schedule.
func TestIdle_RenewalsThatAProxyHoldsBackCauseNoMove(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
		require.NoError(t, err)
		defer session.Close()
		time.Sleep(renewal + moveTime)

		m := c.inUse(client)
		c.setAll(only(slow(2*time.Second), "LeaseKeepAlive"))
		time.Sleep(5 * renewal)
		require.Zero(t, c.count("LeaseKeepAlive"))
		require.Same(t, m, c.inUse(client))
	})
}
