package api_test

import (
	"maps"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// keysPerLease counts the keys below "locks/".
func keysPerLease(t *testing.T, c *clientv3.Client) map[clientv3.LeaseID]int {
	counts := map[clientv3.LeaseID]int{}
	for _, kv := range etcdtest.Keys(t, c, "locks/") {
		counts[clientv3.LeaseID(kv.Lease)]++
	}
	return counts
}

func holdMany(t *testing.T, locks *concurrency.Locks, from, to int) (held []*concurrency.Held) {
	for i := from; i < to; i++ {
		held = append(held, mustAcquire(t, locks, "locks/"+strconv.Itoa(i)))
	}
	return held
}

func TestLeases_RoleGetsAnotherForManyLocks(t *testing.T) {
	t.Parallel()
	c := restrictedClient(t, authServer(t), "locks/")
	locks, n := openLocks(t, c), 32
	holdMany(t, locks, 0, n)
	etcdtest.WaitLeases(t, c, 1)
	etcdtest.Eventually(t, func() bool {
		holdMany(t, locks, n, n+1)
		n++
		return len(keysPerLease(t, c)) == 2
	}, "a lock is on another lease")
}

func TestLeases_OneWithoutARole(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		holdMany(t, s.Locks, 0, 100)
		etcdtest.WaitLeases(t, s.outside, 1)
	})
}

func TestLeases_AreLostAndClosedOneByOne(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		p.client.Username = "service" // which the server does not check
		locks := openLocks(t, p.client)
		held := holdMany(t, locks, 0, 100)
		counts := keysPerLease(t, s.outside)
		require.InDelta(t, 3.5, len(counts), 0.5, "a lease gets a key or two more while the next one is granted")
		require.LessOrEqual(t, slices.Max(slices.Collect(maps.Values(counts))), 34)

		last, err := s.outside.Get(t.Context(), held[99].Key())
		require.NoError(t, err)
		_, err = s.outside.Revoke(t.Context(), clientv3.LeaseID(last.Kvs[0].Lease))
		require.NoError(t, err)
		require.ErrorIs(t, cause(t, held[99].Ctx()), concurrency.ErrSessionExpired)
		require.NoError(t, held[0].Ctx().Err())
		require.NoError(t, locks.Health())

		for _, h := range slices.Concat(held, holdMany(t, locks, 100, 110)) {
			_ = h.Release(t.Context())
		}
		require.NoError(t, locks.Close(t.Context()))
		etcdtest.WaitLeases(t, s.outside, 0)
	})
}
