package failover_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
)

// A proxy allows perConnection requests on a connection, and the reads of manyWaiters are more than that.
const perConnection, manyWaiters = 50, 80

// minAuditPause and maxAuditPause bound the time between two audits of a waiter with the default TTL.
const minAuditPause, maxAuditPause = 27 * time.Second, 30 * time.Second

// goAway makes a member send a GOAWAY. Its open streams go on, and it accepts new connections.
func (c *cluster) goAway(m *member) {
	m.mu.Lock()
	old := m.server
	m.mu.Unlock()

	m.start(c.etcd)
	go old.GracefulStop()
}

// renewConnections makes each member act like a proxy that sends a GOAWAY after perConnection reads. Reads and
// new watches take the given time.
func (c *cluster) renewConnections(latency time.Duration) {
	for _, m := range c.members {
		var reads atomic.Int64
		m.set(func(kind string) (time.Duration, error) {
			if kind == "Range" || kind == "read-only Txn" {
				n := reads.Add(1)
				if n%perConnection == 0 {
					c.goAway(m)
				}
			}
			return latency, nil
		})
	}
}

func (c *cluster) reads() int { return c.count("Range") + c.count("read-only Txn") }

// standBy makes the client wait for n locks. The function that it returns frees them, and requires that the client
// has them all within the given time.
func (c *cluster) standBy(client *clientv3.Client, n int) (takeOver func(time.Duration)) {
	holder, err := concurrency.NewSession(c.direct)
	require.NoError(c.t, err)
	standby, err := concurrency.NewSession(client)
	require.NoError(c.t, err)

	ctx, cancel := context.WithCancel(c.t.Context())
	var waiters []*etcdtest.Call
	for i := range n {
		name := fmt.Sprint("shards/", holder.Lease(), "/", i)
		require.NoError(c.t, concurrency.NewMutex(holder, name).Lock(ctx))
		waiters = append(waiters, etcdtest.Go(func() error { return concurrency.NewMutex(standby, name).Lock(ctx) }))
	}
	time.Sleep(time.Second)

	return func(d time.Duration) {
		require.NoError(c.t, holder.Close())
		time.AfterFunc(d, cancel)
		for _, w := range waiters {
			require.NoError(c.t, w.Wait(c.t))
		}
	}
}

func TestGoAway_ReadsOfWaitersStartNoLoop(t *testing.T) {
	for name, test := range map[string]struct {
		endpoints int
		latency   time.Duration
	}{
		"OneProxy":     {1, 20 * time.Millisecond},
		"ThreeProxies": {3, 20 * time.Millisecond},
		"SlowProxy":    {1, 2 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				client := c.client(knowing(c.members[:test.endpoints]...))
				takeOver := c.standBy(client, manyWaiters)
				first := c.inUse(client)

				c.renewConnections(test.latency)
				c.goAway(first)
				time.Sleep(100 * test.latency)
				require.GreaterOrEqual(t, c.reads(), manyWaiters, "the waits follow the first GOAWAY")
				audits := clientkind.Pick(0, int(100*test.latency/minAuditPause)) // of each waiter that doesn't share them
				require.Less(t, c.reads(), (2+audits)*manyWaiters)

				c.setAll(nil)
				takeOver(moveTime)
			})
		})
	}
}

func TestGoAway_SlowWatchesAreNotAbandoned(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(knowing(c.members[0]))
		takeOver := c.standBy(client, manyWaiters)
		c.renewConnections(3 * time.Second) // for a new watch, and again for its response
		c.goAway(c.members[0])
		time.Sleep(3 * time.Minute)

		c.forget()
		time.Sleep(2 * time.Minute)
		// The audits of intercepted waiters are enough requests to pay for a switch of their 24 streams every few minutes.
		require.LessOrEqual(t, c.count("Watch"), clientkind.Pick(0, 24))

		c.setAll(nil)
		takeOver(moveTime)
	})
}

func TestGoAway_WaitersAddLittleToTheRequestsOfABusyClient(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		const requests = 20 * perConnection
		client := c.client(knowing(c.members[0]))
		takeOver := c.standBy(client, manyWaiters)
		c.forget()

		c.renewConnections(10 * time.Millisecond)
		for range requests {
			within(t, time.Second, get(client))
			client.SetEndpoints(c.members[0].endpoint) // as Sync does
		}
		require.Equal(t, 2, (c.reads()-requests)/manyWaiters, "the waits follow the first of 20 connections, and a later one")

		c.setAll(nil)
		takeOver(moveTime)
	})
}

func TestGoAway_RenewalsAndFewWaitsFollowEachTime(t *testing.T) {
	for kind, waiters := range map[string]int{"Watch": 10, "LeaseKeepAlive": manyWaiters} {
		t.Run(kind, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				takeOver := c.standBy(c.client(knowing(c.members[0])), waiters)
				for range 4 {
					c.forget()
					c.goAway(c.members[0])
					time.Sleep(21 * time.Second) // until the next renewal
					require.NotZero(t, c.count(kind))
				}
				takeOver(moveTime)
			})
		})
	}
}

func TestGoAway_WaitsThatHaveStayedLeaveTheirMember(t *testing.T) {
	for name, leave := range map[string]func(*cluster, *clientv3.Client){
		"WithTheClient": func(c *cluster, client *clientv3.Client) {
			client.SetEndpoints(endpoints(c.members...)...)
			within(c.t, moveTime, get(client))
		},
		"WithItsEndpoint": func(c *cluster, client *clientv3.Client) {
			client.SetEndpoints(endpoints(c.members[1:]...)...)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				client := c.client(knowing(c.members[0]))
				takeOver := c.standBy(client, manyWaiters)
				for range 2 {
					c.forget()
					c.goAway(c.members[0])
					time.Sleep(time.Second)
				}
				require.Zero(t, c.count("Watch"))

				c.members[0].set(frozen)
				leave(c, client)
				takeOver(moveTime)
			})
		})
	}
}

func TestGoAway_ANewWaiterLeavesAStreamThatHasStayed(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		takeOver := c.standBy(client, manyWaiters)
		var left *member
		for range 2 {
			left = c.inUse(client)
			c.goAway(left)
			time.Sleep(time.Second)
		}

		left.set(frozen)
		c.standBy(client, 1)(watchMoveTime)
		takeOver(clientkind.Pick(0, maxAuditPause) + moveTime) // the new waiter doesn't test the streams of intercepted ones
	})
}
