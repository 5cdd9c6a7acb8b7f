package failover_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"example.com/etcd/concurrency/internal/etcdtest"
)

func knowing(members ...*member) func(*clientv3.Config) {
	return func(config *clientv3.Config) { config.Endpoints = endpoints(members...) }
}

func TestEndpoints_SingleOneIsNeverProbed(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(knowing(c.members[0]))
		c.members[0].set(slow(5 * time.Second))
		within(t, 6*time.Second, get(client))
		require.Equal(t, 1, c.count("Range"))
		require.Zero(t, c.probes())
	})
}

func TestEndpoints_ReadMovesToOneThatIsAdded(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(knowing(c.members[0]))
		c.members[0].set(frozen)
		time.AfterFunc(10*time.Second, func() { client.SetEndpoints(endpoints(c.members...)...) })
		within(t, 10*time.Second+moveTime, get(client))
	})
}

func TestEndpoints_OneThatIsRemovedFinishesItsWrites(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		old := c.inUse(client)
		old.set(only(slow(40*time.Millisecond), "Put"))
		write := etcdtest.Go(func() error { return put(client)(t.Context()) })
		time.Sleep(10 * time.Millisecond)
		client.SetEndpoints(endpoints(c.except(old)...)...)
		require.NoError(t, write.Wait(t))
		next := c.inUse(client)
		require.NotSame(t, old, next)

		next.set(frozen)
		within(t, moveTime, get(client))
		require.Zero(t, old.count("probe"))
	})
}

func TestEndpoints_WaitsAndRenewalsFollow(t *testing.T) {
	for name, opts := range map[string][]grpc.ServerOption{
		"SetEndpoints": nil,
		"GOAWAY":       {grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionAge: 6 * time.Second})},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				held, err := newLocks(t, c.direct).Acquire(t.Context(), "lock")
				require.NoError(t, err)
				client := c.client(knowing(c.members[0]))
				locks := newLocks(t, client)
				waiter := etcdtest.Go(func() error { return lock(locks)(t.Context()) })
				time.Sleep(renewal + time.Second)
				c.forget()
				if opts == nil {
					client.SetEndpoints(endpoints(c.members[1:]...)...)
				}
				time.Sleep(4 * time.Second)
				within(t, moveTime, get(client))
				time.Sleep(renewal)
				require.NotZero(t, c.count("Watch"))
				require.NotZero(t, c.count("LeaseKeepAlive"))
				require.NoError(t, held.Release(t.Context()))
				require.NoError(t, waiter.Wait(t))
			}, opts...)
		})
	}
}

func TestEndpoints_RollingRestart(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		locks := newLocks(t, c.client())
		restarts := etcdtest.Go(func() error {
			for _, m := range c.members {
				time.Sleep(2 * time.Second)
				m.server.Stop()
				time.Sleep(500 * time.Millisecond)
				m.start(c.etcd)
			}
			return nil
		})
		require.Zero(t, load(t, 40, 250*time.Millisecond, moveTime, lock(locks)))
		require.NoError(t, restarts.Wait(t))
	})
}

func TestEndpoints_ClientsBeginWithDifferentMembers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		used := map[*member]bool{}
		for i := 0; i < 100 && len(used) < len(c.members); i++ {
			used[c.inUse(c.client())] = true
		}
		require.Len(t, used, len(c.members))
	})
}
