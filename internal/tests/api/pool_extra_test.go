package api_test

import (
	"maps"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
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
		locks := withRole(s).Locks
		held := holdMany(t, locks, 0, 100)
		counts := keysPerLease(t, s.outside)
		require.InDelta(t, 3.5, len(counts), 0.5, "a lease gets a key or two more while the next one is granted")
		require.LessOrEqual(t, slices.Max(slices.Collect(maps.Values(counts))), 34)

		// A lock near a multiple of 32 may be on the main session, if the grant of the next one has just been too late.
		onExtra := held[80]
		key, err := s.outside.Get(t.Context(), onExtra.Key())
		require.NoError(t, err)
		_, err = s.outside.Revoke(t.Context(), clientv3.LeaseID(key.Kvs[0].Lease))
		require.NoError(t, err)
		require.ErrorIs(t, cause(t, onExtra.Ctx()), concurrency.ErrSessionExpired)
		require.NoError(t, held[0].Ctx().Err())
		require.NoError(t, locks.Health())

		for _, h := range slices.Concat(held, holdMany(t, locks, 100, 110)) {
			_ = h.Release(t.Context())
		}
		require.NoError(t, locks.Close(t.Context()))
		etcdtest.WaitLeases(t, s.outside, 0)
	})
}

// withRole returns a process whose user seems to have a role.
func withRole(s *service, opts ...concurrency.SessionOption) *process {
	p := s.process("process")
	p.client.Username = "service" // which the server does not check
	p.Locks = openLocks(s.T(), p.client, opts...)
	return p
}

func TestLeases_IdleOnesAreClosed(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		held := holdMany(t, withRole(s).Locks, 0, 90)
		for _, h := range held[:89] {
			require.NoError(t, h.Release(t.Context()))
		}
		s.Sleep(20 * time.Second)
		require.Equal(t, 3, countLeases(t, s.outside))
		s.Sleep(20 * time.Second)
		require.Equal(t, 2, countLeases(t, s.outside))
		s.Sleep(5 * time.Minute)
		require.NoError(t, held[89].Release(t.Context()))
		s.Sleep(40 * time.Second)
		require.Equal(t, 1, countLeases(t, s.outside))
	})
}

func TestLeases_AreFewOnASlowServer(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := withRole(s, concurrency.WithTTL(6))
		p.network.SetRoundTrip(virtual.RoundTrip{Min: 400 * time.Millisecond, Max: 400 * time.Millisecond})
		together(20, func(i int) { holdMany(t, p.Locks, 8*i, 8*i+8) })
		require.Equal(t, 2, countLeases(t, s.outside))
	})
}

// A restart extends the leases that the process has given up meanwhile.
func TestLeases_LostOnesAreRevokedAfterAnOutage(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		held := holdMany(t, withRole(s).Locks, 0, 50)
		lost, err := s.outside.Leases(t.Context())
		require.NoError(t, err)
		require.Len(t, lost.Leases, 2)
		s.Server().Stop()
		s.Sleep(70 * time.Second)
		for _, h := range held {
			require.ErrorIs(t, h.Release(t.Context()), concurrency.ErrLockLost)
		}
		s.Sleep(time.Minute)
		require.NoError(t, s.Server().Start())
		s.Sleep(10 * time.Second)
		for _, l := range lost.Leases { // there may be several new ones, from a grant and its hedges
			require.False(t, lives(t, s.outside, l.ID))
		}
	})
}

func countLeases(t *testing.T, c *clientv3.Client) int {
	resp, err := c.Leases(t.Context())
	require.NoError(t, err)
	return len(resp.Leases)
}

func TestLeases_RefusedExtraFailsNoCall(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		c, _, faults := interceptedIn(s.Bubble, "process")
		c.Username = "guest"
		locks := openLocks(t, c)
		holdMany(t, locks, 0, 1)

		faults.Refuse(fault.Grant, 1000, codes.ResourceExhausted, "too many leases")
		holdMany(t, locks, 1, 50)
		s.Sleep(time.Minute)
		require.Len(t, keysPerLease(t, s.outside), 1)
		require.NoError(t, locks.Health())

		faults.Clear()
		holdMany(t, locks, 50, 60)
		require.Greater(t, len(keysPerLease(t, s.outside)), 1)
	})
}
