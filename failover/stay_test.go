package failover_test

import (
	"cmp"
	"context"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	upstream "go.etcd.io/etcd/client/v3/concurrency"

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
		require.Zero(t, c.probes())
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
		require.Equal(t, 1, c.probes())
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
				require.Less(t, c.probes(), calls*3/100)
			})
		})
	}
}

func TestStay_SlowWritesEverywhereTryEachMemberOnce(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		first := c.inUse(client)
		c.setAll(only(slow(10*time.Second), "Put"))
		require.Zero(t, load(t, 30, time.Second, time.Minute, put(client)))
		require.Equal(t, 30, c.count("Put"))
		require.LessOrEqual(t, first.count("Put"), 2)
		for _, m := range c.members {
			require.NotZero(t, m.count("Put"))
		}
	})
}

func TestStay_RequestThatIsSlowByNature(t *testing.T) {
	do := func(op clientv3.Op) func(context.Context, *clientv3.Client) error {
		return func(ctx context.Context, client *clientv3.Client) error {
			_, err := client.Do(ctx, op)
			return err
		}
	}
	readAll, deleteAll := clientv3.OpGet("k", clientv3.WithPrefix()), clientv3.OpDelete("k", clientv3.WithPrefix())
	for kind, request := range map[string]func(context.Context, *clientv3.Client) error{
		"Range":         do(readAll),
		"read-only Txn": do(clientv3.OpTxn(nil, []clientv3.Op{readAll}, nil)),
		"DeleteRange":   do(deleteAll),
		"Txn":           do(clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpTxn(nil, nil, []clientv3.Op{deleteAll})}, nil)),
		"RangeStream": func(ctx context.Context, client *clientv3.Client) error {
			chunks, err := client.GetStream(ctx, "k", clientv3.WithPrefix())
			if err != nil {
				return err
			}
			for chunk := range chunks {
				err = cmp.Or(err, chunk.Err())
			}
			return cmp.Or(err, ctx.Err())
		},
		"Compact": func(ctx context.Context, client *clientv3.Client) error {
			_, err := client.Compact(ctx, 1)
			return err
		},
	} {
		t.Run(kind, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, c *cluster) {
				client := c.client()
				m, send := c.inUse(client), func(ctx context.Context) error { return request(ctx, client) }
				c.setAll(only(slow(3*time.Second), kind))
				require.Equal(t, 1, load(t, 1, 0, 2*time.Second, send), "its deadline is too short")
				within(t, 4*time.Second, send)
				require.Equal(t, 2, m.count(kind))
				require.Same(t, m, c.inUse(client))
			})
		})
	}
}

// The transaction of upstream's Mutex has a range, but is not slow by nature.
func TestStay_UpstreamMutexLeavesAMemberThatStallsWrites(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		session, err := upstream.NewSession(client)
		require.NoError(t, err)
		defer session.Orphan()
		c.inUse(client).set(only(frozen, "Txn"))
		require.Equal(t, 1, load(t, 5, 5*time.Second, 3*time.Second, upstream.NewMutex(session, "lock").Lock))
	})
}

func TestStay_ProbesDuringAnOutageAreFewAndEndWithIt(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.client()
		c.inUse(client)
		c.setAll(frozen)
		require.Equal(t, 1, load(t, 1, time.Minute, time.Second, get(client)))
		require.Less(t, c.probes(), 60)
		c.setAll(nil)
		time.Sleep(10 * time.Second)
		c.forget()
		time.Sleep(time.Minute)
		require.Zero(t, c.probes())
	})
}

func TestStay_CloseEndsProbes(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) { // which fails if a goroutine is left
		client := c.client()
		c.inUse(client)
		c.setAll(frozen)
		read := etcdtest.Go(func() error { return get(client)(t.Context()) })
		time.Sleep(time.Second)
		require.Equal(t, 3, c.probes())
		began := time.Now()
		client.Close()
		require.Zero(t, time.Since(began))
		require.Error(t, read.Wait(t))
	})
}
