package failover_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

// watchMoveTime is how long it may take until a watch leaves a member that has become bad.
const watchMoveTime = 8 * time.Second

// watch returns a watch of "key" that its member has created.
func watch(t *testing.T, client *clientv3.Client) clientv3.WatchChan {
	t.Helper()
	events := client.Watch(t.Context(), "key", clientv3.WithCreatedNotify())
	created := <-events
	require.NoError(t, created.Err())
	require.True(t, created.Created)
	return events
}

// requireEvent writes "key", and requires that the watch reports it in time.
func requireEvent(t *testing.T, writer *clientv3.Client, events clientv3.WatchChan, d time.Duration) {
	t.Helper()
	within(t, time.Second, put(writer))
	select {
	case resp := <-events:
		require.NoError(t, resp.Err())
		require.Len(t, resp.Events, 1)
	case <-time.After(d):
		t.Fatal("the watch has reported nothing")
	}
}

// compact makes a quiet watch end if it is resumed.
func compact(t *testing.T, client *clientv3.Client) {
	var rev int64
	for range 3 {
		resp, err := client.Put(t.Context(), "lock-noise", "")
		require.NoError(t, err)
		rev = resp.Header.Revision
	}
	_, err := client.Compact(t.Context(), rev)
	require.NoError(t, err)
}

// pause freezes the member in use for a while, and returns it when the client has moved and it has recovered.
func (c *cluster) pause(client *clientv3.Client, d time.Duration) *member {
	c.t.Helper()
	m := c.inUse(client)
	m.set(frozen)
	within(c.t, moveTime, get(client))
	time.Sleep(d)
	m.set(nil)
	return m
}

func TestWatch_OutlastsPausesOnACompactedCluster(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		events := watch(t, client)
		compact(t, c.direct)
		first := c.pause(client, 3*time.Second)
		for range 5 {
			time.Sleep(time.Second)
			first.set(frozen)
			time.Sleep(2 * time.Second)
			first.set(nil)
		}
		time.Sleep(time.Minute)
		require.Zero(t, c.count("Watch"))
		requireEvent(t, c.direct, events, moveTime)
	})
}

func TestWatch_LeavesAMemberThatStaysBad(t *testing.T) {
	testsize.Large(t)
	for name, f := range map[string]fault{"Frozen": frozen, "Slow": slow(time.Second), "CutOff": only(frozen, "probe", "Range", "Watch response")} {
		for when, later := range map[string]bool{"AtOnce": false, "AfterItWasLeft": true} {
			t.Run(name+when, func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, c *cluster) {
					client := c.client()
					events, bad := watch(t, client), c.inUse(client)
					if later {
						c.pause(client, 0)
						time.Sleep(time.Hour)
					}
					bad.set(f)
					within(t, moveTime, get(client))
					requireEvent(t, c.direct, events, watchMoveTime)
					time.Sleep(20 * time.Second)
					require.Equal(t, 1, c.count("Watch"))
					c.forget()
					time.Sleep(time.Minute)
					require.Zero(t, c.probes(), "no watch is left behind")
				})
			})
		}
	}
}

func TestWatch_OutlastsAnOutageOfAllMembers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		events := watch(t, client)
		compact(t, c.direct)
		c.pause(client, 0)
		c.setAll(frozen)
		time.Sleep(time.Minute)
		c.setAll(nil)
		time.Sleep(watchMoveTime)
		requireEvent(t, c.direct, events, moveTime)
	})
}

func TestWatch_CatchingUpCausesNoFurtherMove(t *testing.T) {
	stallWhenAWatchComes := func(m *member) {
		var until atomic.Int64
		m.set(func(kind string) (time.Duration, error) {
			if kind == "Watch" {
				until.Store(time.Now().Add(30 * time.Second).UnixNano())
			}
			if kind == "probe" || kind == "Range" {
				return time.Until(time.Unix(0, until.Load())), nil
			}
			return 0, nil
		})
	}
	for name, every := range map[string]time.Duration{"Busy": time.Second, "Idle": 20 * time.Second} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				client := c.client()
				events, bad := watch(t, client), c.inUse(client)
				for _, m := range c.except(bad) {
					stallWhenAWatchComes(m)
				}
				bad.set(frozen)
				time.AfterFunc(watchMoveTime, func() { stallWhenAWatchComes(bad) })
				require.Zero(t, load(t, int(10*time.Minute/every), every, time.Second, get(client)))
				require.Equal(t, 1, c.count("Watch"))
				requireEvent(t, c.direct, events, moveTime)
			})
		})
	}
}

func TestWatch_MovesAgainOnceItsMemberHasCaughtUp(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		events := watch(t, client)
		c.pause(client, watchMoveTime)
		second := c.pause(client, 0)
		time.Sleep(time.Minute)
		second.set(frozen)
		within(t, moveTime, get(client))
		requireEvent(t, c.direct, events, watchMoveTime)
	})
}

func TestWatch_OfTheLibraryMovesAtOnceUnlessTheWatcherIsWrapped(t *testing.T) {
	for name, wrapped := range map[string]bool{"Direct": false, "Wrapped": true} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				held, err := newLocks(t, c.direct).Acquire(t.Context(), "lock")
				require.NoError(t, err)
				client := c.client()
				if wrapped {
					client.Watcher = struct{ clientv3.Watcher }{client.Watcher}
				}
				locks := newLocks(t, client)
				waiter := etcdtest.Go(func() error { return lock(locks)(t.Context()) })
				time.Sleep(time.Second)
				c.pause(client, time.Second)
				require.Equal(t, wrapped, c.count("Watch") == 0)
				require.NoError(t, held.Release(t.Context()))
				require.NoError(t, waiter.Wait(t))
			})
		})
	}
}

func TestWatch_StreamThatStaysBehindKeepsItsToken(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		password := withPassword(t, c)
		client, admin := c.client(password), c.client(password, asRoot)
		first := watch(t, client)
		compact(t, admin)
		c.pause(client, 0)
		within(t, moveTime, lock(newLocks(t, client))) // the stream of renewals replaces the client's token
		time.Sleep(10 * time.Minute)
		second := watch(t, client)
		requireEvent(t, admin, first, moveTime)
		require.Len(t, (<-second).Events, 1)
	})
}

func TestWatch_StreamThatHasStayedBehindIsReplacedIfItsTokenExpires(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(withPassword(t, c))
		first := watch(t, client)
		time.Sleep(10 * time.Minute)
		within(t, moveTime, get(client)) // logs in, unlike the stream
		c.pause(client, 0)
		time.Sleep(time.Minute)
		watch(t, client)
		requireEvent(t, client, first, moveTime)
	})
}

func TestWatch_OnAnEndpointThatWasRemoved(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		events, old := watch(t, client), c.inUse(client)
		client.SetEndpoints(endpoints(c.except(old)...)...)
		time.Sleep(time.Minute)
		watch(t, client)
		time.Sleep(time.Minute)
		require.Zero(t, c.count("Watch"), "it stays for as long as it works")

		old.set(frozen)
		within(t, watchMoveTime, func(ctx context.Context) error {
			<-client.Watch(ctx, "key", clientv3.WithCreatedNotify())
			return ctx.Err()
		})
		requireEvent(t, c.direct, events, moveTime)
	})
}

// Sync replaces a name for all members by the names of each.
func TestWatch_LeavesABadMemberThatHasGotAnotherName(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		bad := c.members[0]
		client := c.client(knowing(bad))
		events := watch(t, client)
		bad.endpoint = "renamed:2379"
		client.SetEndpoints(bad.endpoint)
		time.Sleep(time.Second)
		bad.set(frozen)
		client.SetEndpoints(endpoints(c.members...)...)
		time.Sleep(time.Second)
		within(t, moveTime, get(client))
		requireEvent(t, c.direct, events, watchMoveTime)
	})
}

func TestWatch_OnAnOldConnectionIgnoresTheFaultsOfOtherMembers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(knowing(c.members[0]))
		events := watch(t, client)
		compact(t, c.direct)
		client.SetEndpoints(c.members[1].endpoint)
		time.Sleep(time.Second)
		client.SetEndpoints(endpoints(c.members...)...)
		time.Sleep(time.Second)
		c.members[1].set(frozen)
		within(t, moveTime, get(client))
		time.Sleep(time.Minute)
		requireEvent(t, c.direct, events, moveTime)
	})
}

func TestWatch_LeavesABadMemberWhoseEndpointIsRemoved(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		events, bad := watch(t, client), c.inUse(client)
		bad.set(frozen)
		within(t, moveTime, get(client))
		client.SetEndpoints(endpoints(c.except(bad)...)...)
		requireEvent(t, c.direct, events, watchMoveTime)
	})
}
