package failover_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// beginSlowSpell makes all members slow, and returns when the client has compared them in vain and has rested.
func (c *cluster) beginSlowSpell(client *clientv3.Client, latency time.Duration) (inUse *member) {
	inUse = c.inUse(client)
	c.setAll(slow(latency))
	within(c.t, latency+moveTime, get(client))
	time.Sleep(3 * time.Second)
	return inUse
}

// probedMembers returns how many members are probed because of one read that takes a second.
func (c *cluster) probedMembers(client *clientv3.Client) (n int) {
	c.forget()
	c.setAll(slow(time.Second))
	within(c.t, time.Second+moveTime, get(client))

	for _, m := range c.members {
		if m.count("probe") > 0 {
			n++
		}
	}
	return n
}

func TestSlowSpell_OnlyOneOtherMemberIsProbedAgain(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		m := c.beginSlowSpell(client, time.Second)

		c.forget()
		load(t, 80, 100*time.Millisecond, 500*time.Millisecond, get(client))
		require.Equal(t, 3, m.count("probe"))
		require.Equal(t, 6, c.count("probe"))
	})
}

func TestSlowSpell_BadMemberIsLeft(t *testing.T) {
	const overdue = 500 * time.Millisecond
	for name, test := range map[string]struct {
		fault fault
		delay time.Duration
	}{
		"Frozen":    {fault: frozen, delay: overdue},
		"StaysSlow": {fault: slow(2 * time.Second), delay: overdue},
		"Refuses":   {fault: refusing(rpctypes.ErrGRPCNoLeader)},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				client := c.client()
				bad := c.beginSlowSpell(client, 2*time.Second)

				c.setAll(nil)
				bad.set(test.fault)
				within(t, test.delay+moveTime, get(client))
			})
		})
	}
}

func TestSlowSpell_EndsWithALateResponse(t *testing.T) {
	// Chance decides which of the other two members is probed first. If it is the quick one, the patience makes no difference.
	for range 20 {
		inVirtualTime(t, func(t *testing.T, c *cluster) {
			client := c.client()
			bad := c.beginSlowSpell(client, time.Second)
			within(t, time.Second+moveTime, get(client))
			time.Sleep(600 * time.Millisecond) // a second comparison has ended, and its rest has begun

			c.except(bad)[0].set(nil)
			bad.set(frozen)
			within(t, 2*time.Second, get(client))
		})
	}
}

// The second comparison is followed by a rest, which must be over when the next renewal is late.
func TestSlowSpell_SessionOutlastsAFreeze(t *testing.T) {
	const latency, ttl = 1400 * time.Millisecond, 10 * time.Second
	for lasted := ttl; lasted < 2*ttl; lasted += time.Second {
		inVirtualTime(t, func(t *testing.T, c *cluster) {
			client := c.client()
			session, err := concurrency.NewSession(client, concurrency.WithTTL(int(ttl.Seconds())))
			require.NoError(t, err)
			defer session.Orphan()

			bad := c.inUse(client)
			c.setAll(only(slow(latency), "probe", "empty Txn", "LeaseKeepAlive"))
			time.Sleep(lasted)
			bad.set(frozen)
			time.Sleep(2 * ttl)
			assert.NoError(t, session.Ctx().Err(), "frozen after %v", lasted)
		})
	}
}

func TestSlowSpell_OutlastsQuickRenewals(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		session, err := concurrency.NewSession(client, concurrency.WithTTL(3))
		require.NoError(t, err)
		defer session.Orphan()

		c.setAll(only(slow(time.Second), "probe", "empty Txn", "Range", "read-only Txn"))
		within(t, time.Second+moveTime, get(client))
		time.Sleep(3 * time.Second)

		c.forget()
		within(t, time.Second+moveTime, get(client))
		require.Equal(t, 2, c.probes())
	})
}

func TestSlowSpell_EndsWithAQuickResponse(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		c.beginSlowSpell(client, time.Second)

		c.setAll(nil)
		within(t, moveTime, get(client))
		require.Equal(t, 3, c.probedMembers(client))
	})
}

func TestSlowSpell_ElectionIsNone(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		c.inUse(client)

		c.elect(2 * time.Second)
		require.Equal(t, 1, load(t, 1, 3*time.Second, time.Second, get(client)))
		require.Equal(t, 3, c.probedMembers(client))
	})
}
