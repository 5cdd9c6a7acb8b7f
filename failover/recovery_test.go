package failover_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

// A member serves capacity reads a second, and all clients together send 70% of that.
const capacity, steadyRate = 50, 35

// limitCapacity makes each member serve its reads one after the other, even those whose caller has given up.
func (c *cluster) limitCapacity() {
	for _, m := range c.members {
		var mu sync.Mutex
		var idleAt time.Time
		m.set(only(func(string) (time.Duration, error) {
			mu.Lock()
			defer mu.Unlock()
			wait := max(time.Until(idleAt), 0) + time.Second/capacity
			idleAt = time.Now().Add(wait)
			return wait, nil
		}, "Range", "read-only Txn", "probe", "empty Txn"))
	}
}

// readSteadily has the clients read in turn, and returns how many reads have missed the timeout.
func readSteadily(t *testing.T, clients []*clientv3.Client, seconds int, timeout time.Duration) (failed int) {
	var turn atomic.Int64
	return load(t, seconds*steadyRate, time.Second/steadyRate, timeout, func(ctx context.Context) error {
		return get(clients[int(turn.Add(1))%len(clients)])(ctx)
	})
}

func TestRecovery_MovesEndAfterABurst(t *testing.T) {
	testsize.Large(t)
	for name, test := range map[string]struct{ clients, waiters int }{
		"OneClient":   {1, 0},
		"ManyClients": {8, 5},
		"ManyWaiters": {1, 2 * capacity},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				var clients []*clientv3.Client
				var takeOvers []func(time.Duration)
				for range test.clients {
					client := c.client()
					clients = append(clients, client)
					takeOvers = append(takeOvers, c.standBy(client, test.waiters))
				}
				c.limitCapacity()

				for _, client := range clients {
					go load(t, 2*capacity/test.clients, 0, 2*time.Second, get(client))
				}
				readSteadily(t, clients, 40, 2*time.Second)

				c.forget()
				assert.Zero(t, readSteadily(t, clients, 10, 500*time.Millisecond))
				assert.InEpsilon(t, 10*steadyRate, c.reads(), 0.1)

				c.setAll(nil)
				for _, takeOver := range takeOvers {
					takeOver(moveTime)
				}
			})
		})
	}
}

// The clients have to redial, and each keeps a token alive for a watch of the program.
func TestRecovery_ClientsWithWatchesComeToRest(t *testing.T) {
	testsize.Large(t)
	for name, disturb := range map[string]func(c *cluster, client *clientv3.Client, during func()){
		"Outage": func(c *cluster, _ *clientv3.Client, during func()) { c.restartAll(during) },
		"FrozenMember": func(c *cluster, client *clientv3.Client, during func()) {
			c.inUse(client).set(frozen)
			during()
			c.limitCapacity() // replaces the fault
		},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				user := withPassword(t, c)
				var clients []*clientv3.Client
				var watches []clientv3.WatchChan
				for range 4 {
					client := c.client(user)
					clients = append(clients, client)
					watches = append(watches, watch(t, client))
				}
				c.limitCapacity()

				disturb(c, clients[0], func() { readSteadily(t, clients, 10, 2*time.Second) })
				readSteadily(t, clients, 40, 2*time.Second)

				c.forget()
				assert.Zero(t, readSteadily(t, clients, 10, 500*time.Millisecond))
				assert.InEpsilon(t, 10*steadyRate, c.reads(), 0.1)
				assert.Zero(t, c.count("Authenticate"))
				assert.Zero(t, c.count("Watch"))
				for _, events := range watches {
					requireEvent(t, clients[0], events, time.Second)
				}
			})
		})
	}
}

func TestRecovery_WaitsLeaveAFrozenMemberAfterEarlierMoves(t *testing.T) {
	for name, test := range map[string]struct {
		waiters, moves int
		limit          time.Duration
	}{
		"FewWaiters": {10, 3, moveTime},
		"FewMoves":   {manyWaiters, 2, moveTime},
		"Settled":    {manyWaiters, 3, watchMoveTime},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				client := c.client()
				takeOver := c.standBy(client, test.waiters)
				for range test.moves + 1 {
					c.setAll(nil)
					c.inUse(client).set(frozen)
					within(t, time.Second, get(client))
					time.Sleep(time.Second)
				}
				takeOver(test.limit)
			})
		})
	}
}

func TestRecovery_WaitsDoNotStaySettled(t *testing.T) {
	// settle has the client move in circles with many waiters.
	settle := func(c *cluster, client *clientv3.Client) (takeOver func(time.Duration)) {
		takeOver = c.standBy(client, manyWaiters)
		for range 3 {
			c.inUse(client).set(frozen)
			within(c.t, time.Second, get(client))
			time.Sleep(time.Second)
			c.setAll(nil)
		}
		return takeOver
	}

	t.Run("AfterAGoAway", func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T, c *cluster) {
			client := c.client()
			takeOver := settle(c, client)
			left := c.inUse(client)
			c.goAway(left)
			time.Sleep(time.Second)

			left.set(frozen)
			takeOver(moveTime)
		})
	})
	t.Run("OnALaterStream", func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T, c *cluster) {
			client := c.client()
			settle(c, client)(moveTime)
			time.Sleep(2 * time.Minute)
			takeOver := c.standBy(client, 1)

			c.inUse(client).set(frozen)
			within(t, time.Second, get(client))
			takeOver(moveTime)
		})
	})
}
