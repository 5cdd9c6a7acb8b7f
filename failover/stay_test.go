package failover_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestStay_HealthyClusterGetsNoProbes(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		locks := newLocks(t, client)
		require.Zero(t, load(t, 10, 500*time.Millisecond, time.Second, lock(locks)))
		held, err := locks.Acquire(t.Context(), "lock")
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.NoError(t, held.Release(t.Context()))
		require.Zero(t, c.count("probe"))
		require.Empty(t, c.warnings.All())
	})
}

func TestStay_OneLateResponseCostsOneProbe(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		m := c.inUse(client)
		m.set(only(slow(300*time.Millisecond), "Put"))
		within(t, time.Second, put(client))
		time.Sleep(time.Minute)
		require.Equal(t, 1, c.count("probe"))
		require.Same(t, m, c.inUse(client))
	})
}

func TestStay_SlowClusterGetsNoRequestTwice(t *testing.T) {
	for _, latency := range []time.Duration{300 * time.Millisecond, 2 * time.Second} {
		t.Run(latency.String(), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				client := c.client()
				m := c.inUse(client)
				c.setAll(func(string) (time.Duration, error) { return latency - rand.N(latency/2), nil })
				const calls = 1000
				require.Zero(t, load(t, calls, 10*time.Millisecond, time.Minute, get(client)))
				require.Equal(t, calls, m.count("Range"))
				require.Equal(t, calls, c.count("Range"))
				require.Less(t, c.count("probe"), calls*3/100)
			})
		})
	}
}

func TestStay_SlowWritesEverywhereTryEachMemberOnce(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		client.Watch(t.Context(), "other")
		c.inUse(client)
		c.setAll(only(slow(10*time.Second), "Put", "Range"))
		require.Zero(t, load(t, 30, time.Second, time.Minute, get(client)))
		require.Equal(t, 30, c.count("Range"))
		require.Equal(t, 2, c.count("Watch"), "each move opens the stream again")
	})
}

func TestStay_ProbesDuringAnOutageAreFewAndEndWithIt(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		c.inUse(client)
		c.setAll(frozen)
		require.Equal(t, 1, load(t, 1, time.Minute, time.Second, get(client)))
		require.Less(t, c.count("probe"), 60)
		c.setAll(nil)
		time.Sleep(10 * time.Second)
		c.forget()
		time.Sleep(time.Minute)
		require.Zero(t, c.count("probe"))
	})
}

func TestStay_CloseEndsProbes(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) { // which fails if a goroutine is left
		client := c.client()
		c.inUse(client)
		c.setAll(frozen)
		read := etcdtest.Go(func() error { return get(client)(t.Context()) })
		time.Sleep(time.Second)
		require.Equal(t, 3, c.count("probe"))
		began := time.Now()
		client.Close()
		require.Zero(t, time.Since(began))
		require.Error(t, read.Wait(t))
	})
}
