package failover_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// The tests in this file are about the burst of logins that follows when a member stops, as in a rolling restart.

// burst is how the members respond while they check the passwords of many clients.
func burst(kind string) (time.Duration, error) {
	if kind == "Authenticate" {
		return 2 * time.Second, nil
	}
	return 400 * time.Millisecond, nil
}

// holdLock returns the context of a lock whose key is being watched.
func holdLock(t *testing.T, c *cluster, client *clientv3.Client) context.Context {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	require.NoError(t, err)
	m := concurrency.NewMutex(session, "lock")
	require.NoError(t, m.Lock(t.Context()))
	held := m.Ctx()

	time.Sleep(5 * time.Second)
	require.Equal(t, 1, c.count("Watch"))
	return held
}

func TestRolling_HandOverRepeatsNoLogin(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(withPassword(t, c), asRoot)
		held := holdLock(t, c, client)
		leader := c.inUse(client)

		c.setAll(burst)
		for _, m := range c.members {
			m.elections.Add(1)
		}
		c.goAway(leader)
		require.Zero(t, load(t, 5, time.Second, time.Second, get(client)))

		require.Equal(t, 1, c.count("Watch"))
		require.Equal(t, 1, c.count("Authenticate"), "both streams share it")
		require.NoError(t, held.Err())
	})
}

// A hand-over drops what the followers forward meanwhile.
func TestRolling_LoginThatIsLostEndsNoSession(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client(withPassword(t, c))
		held := holdLock(t, c, client)
		leader := c.inUse(client)

		var logins atomic.Int64
		c.setAll(only(func(string) (time.Duration, error) {
			if logins.Add(1) == 1 {
				return forever, nil
			}
			return 0, nil
		}, "Authenticate"))
		c.goAway(leader)

		time.Sleep(time.Minute)
		require.NoError(t, held.Err())
	})
}

// stopWatchedMember stops the member that has the client's watch, while the others get a burst.
func stopWatchedMember(c *cluster) {
	for _, m := range c.members {
		if m.count("Watch") > 0 {
			m.server.Stop()
		}
	}
	c.forget()
	c.setAll(burst)
}

func TestRolling_HolderWatchesAgainAfterTheBurst(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		held := holdLock(t, c, c.clientWith(nil, withPassword(t, c)))
		stopWatchedMember(c)
		time.Sleep(3 * time.Second)
		require.Zero(t, c.count("Watch"))
		require.Equal(t, c.count("LeaseKeepAlive"), c.count("Authenticate"))

		c.setAll(nil)
		time.Sleep(time.Second)
		require.Equal(t, 1, c.count("Watch"))
		require.NoError(t, held.Err())
	})
}

func TestRolling_HolderNoticesAnEvictionSoonAfterTheBurst(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		held := holdLock(t, c, c.clientWith(nil, withPassword(t, c)))
		operator := c.client(withCredentials, asRoot)
		stopWatchedMember(c)
		time.Sleep(time.Second)
		c.setAll(nil)

		_, err := operator.Delete(t.Context(), "lock/", clientv3.WithPrefix())
		require.NoError(t, err)
		time.Sleep(600 * time.Millisecond)
		require.ErrorIs(t, context.Cause(held), concurrency.ErrKeyDeleted)
	})
}
