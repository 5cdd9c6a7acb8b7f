package failover_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// beginSlowSpell makes all members slow, and returns when the client has compared them in vain and has rested.
func (c *cluster) beginSlowSpell(client *clientv3.Client, latency time.Duration) (inUse *member) {
	inUse = c.inUse(client)
	c.setAll(slow(latency))
	within(c.t, latency+moveTime, get(client))
	time.Sleep(3 * time.Second)
	return inUse
}

func TestSlowSpell_OnlyTheMemberInUseIsProbedAgain(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		m := c.beginSlowSpell(client, time.Second)

		c.forget()
		load(t, 50, 100*time.Millisecond, 500*time.Millisecond, get(client))
		require.Equal(t, 2, m.count("probe"))
		require.Equal(t, 2, c.count("probe"))
	})
}

func TestSlowSpell_BadMemberIsLeft(t *testing.T) {
	for name, test := range map[string]struct {
		latency       time.Duration
		quickResponse bool // between the spell and the fault
		fault         fault
		delay         time.Duration
	}{
		"Frozen":              {latency: time.Second, fault: frozen, delay: 2500 * time.Millisecond},
		"FrozenAndVerySlow":   {latency: 4 * time.Second, fault: frozen, delay: 4500 * time.Millisecond},
		"AfterAQuickResponse": {latency: time.Second, quickResponse: true, fault: frozen, delay: 500 * time.Millisecond},
		"Refuses":             {latency: time.Second, fault: refusing(rpctypes.ErrGRPCNoLeader)},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				client := c.client()
				bad := c.beginSlowSpell(client, test.latency)
				c.setAll(nil)
				if test.quickResponse {
					within(t, moveTime, get(client))
				}

				bad.set(test.fault)
				within(t, test.delay+moveTime, get(client))
			})
		})
	}
}

func TestSlowSpell_MemberThatStaysSlowIsLeft(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		bad := c.beginSlowSpell(client, time.Second)
		for _, m := range c.except(bad) {
			m.set(nil)
		}

		require.Zero(t, load(t, 22, time.Second, 2*time.Second, get(client)))
		require.NotSame(t, bad, c.inUse(client))
	})
}

func TestSlowSpell_ElectionIsNone(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		bad := c.inUse(client)
		c.elect(2 * time.Second)
		require.Equal(t, 1, load(t, 1, 3*time.Second, time.Second, get(client)))

		bad.set(frozen)
		within(t, moveTime, get(client))
	})
}
