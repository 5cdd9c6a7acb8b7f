package api_test

import (
	"context"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// chosenIDs are IDs that etcd never chooses for a lease, but grants to a program that asks for them.
var chosenIDs = []clientv3.LeaseID{math.MinInt64, -0x3b1d5c7e9a204f68, -2, 1, math.MaxInt64}

// eachChosenID runs a test in virtual time for each of the chosenIDs.
func eachChosenID(t *testing.T, test func(t *testing.T, c *clientv3.Client, id clientv3.LeaseID)) {
	t.Parallel()
	for _, id := range chosenIDs {
		t.Run(fmt.Sprintf("%x", id), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) { test(t, client(t), id) })
		})
	}
}

// sessionWithID opens a session on a new lease with the ID.
func sessionWithID(tb testing.TB, c *clientv3.Client, id clientv3.LeaseID) *concurrency.Session {
	tb.Helper()
	_, err := clientv3.RetryLeaseClient(c).LeaseGrant(tb.Context(), &pb.LeaseGrantRequest{ID: int64(id), TTL: shortTTL})
	require.NoError(tb, err)
	return session(tb, c, concurrency.WithLease(id))
}

// excludes checks that h and a Mutex of the rival wait for each other.
func excludes(t *testing.T, h holder, rival *concurrency.Session, name string) {
	t.Helper()
	ctx, m := t.Context(), concurrency.NewMutex(rival, name)
	require.NoError(t, m.Lock(ctx))
	call := startBlocked(t, ctx, h.take)
	require.NoError(t, m.Unlock(ctx))
	require.NoError(t, promptly(t, call))
	require.Equal(t, concurrency.ErrLocked, m.TryLock(ctx))
	call = startBlocked(t, ctx, m.Lock)
	require.NoError(t, h.giveBack(ctx))
	require.NoError(t, promptly(t, call))
	require.NoError(t, m.Unlock(ctx))
}

func TestLeaseID_EveryKindOfLock(t *testing.T) {
	eachChosenID(t, func(t *testing.T, c *clientv3.Client, id clientv3.LeaseID) {
		ctx, s, rival := t.Context(), sessionWithID(t, c, id), session(t, client(t))
		for _, k := range handleKinds {
			h := k.handle(s, k.name)
			excludes(t, h, rival, k.name)
			excludes(t, k.handle(rival, k.name), s, k.name)

			require.NoError(t, h.take(ctx))
			require.Regexp(t, fmt.Sprintf("^%s/(~./)?%x(/[0-9a-f]+)?$", k.name, id), h.Key())
			lines, err := concurrency.InspectPrefix(ctx, c, k.name+"/", concurrency.WithLeases())
			require.NoError(t, err)
			require.Len(t, lines, 1)
			p := lines[0].Participants[0]
			require.Equal(t, []any{k.name, id, true, s.TTL()}, []any{lines[0].Name, p.Lease, p.Owns, p.TTL})
		}
		survives(t, s, 2)
		require.NoError(t, s.Close())
		require.False(t, lives(t, c, id))
	})
}

func TestLeaseID_Barriers(t *testing.T) {
	eachChosenID(t, func(t *testing.T, c *clientv3.Client, id clientv3.LeaseID) {
		ctx, s := t.Context(), sessionWithID(t, c, id)
		first, second := concurrency.NewDoubleBarrier(s, "round", 2), concurrency.NewDoubleBarrier(session(t, c), "round", 2)
		call := startBlocked(t, ctx, first.Enter)
		require.NoError(t, second.Enter(ctx))
		require.NoError(t, promptly(t, call))
		call = startBlocked(t, ctx, first.Leave)
		require.NoError(t, second.Leave(ctx))
		require.NoError(t, promptly(t, call))

		gate := concurrency.NewBarrier(c, "gate")
		require.NoError(t, gate.HoldWith(ctx, s))
		call = startBlocked(t, ctx, gate.Wait)
		require.NoError(t, s.Close())
		require.NoError(t, promptly(t, call))
	})
}

func TestLeaseID_InheritedKeys(t *testing.T) {
	eachChosenID(t, func(t *testing.T, c *clientv3.Client, id clientv3.LeaseID) {
		ctx, s := t.Context(), sessionWithID(t, c, id)
		for _, k := range handleKinds {
			require.NoError(t, k.handle(s, k.name).take(ctx))
		}
		c.Close()
		c = client(t)
		heir := session(t, c, concurrency.WithLease(id))
		for _, k := range handleKinds {
			h := lockOf(heir, k.name)
			require.NoError(t, within(t, time.Second, func() error { return h.take(ctx) }), k.name)
			require.NoError(t, h.giveBack(ctx))
			require.Empty(t, etcdtest.Keys(t, c, k.name+"/"))
		}
	})
}

// A program that derives the ID from its identity gets the same one for each of its sessions.
func TestLeaseID_GrantedAgain(t *testing.T) {
	eachChosenID(t, func(t *testing.T, c *clientv3.Client, id clientv3.LeaseID) {
		for range 2 {
			s := sessionWithID(t, c, id)
			for _, k := range reentrantKinds { // a LocalMutex waits for the Unlock of the former holder
				h := k.handle(s, k.name)
				require.NoError(t, within(t, time.Second, func() error { return h.take(t.Context()) }), k.name)
			}
			survives(t, s, 2)
			revoke(t, c, s)
			requireClosed(t, s.Done(), "the session")
		}
	})
}

// The key of the lock "jobs/1" looks like one that a MultiMutex has left in "jobs" with the lease 1.
func TestLeaseID_IsPartOfAnotherName(t *testing.T) {
	eachChosenID(t, func(t *testing.T, c *clientv3.Client, id clientv3.LeaseID) {
		ctx, name := t.Context(), fmt.Sprintf("jobs/%x", id)
		nested := concurrency.NewMutex(session(t, client(t)), name)
		require.NoError(t, nested.Lock(ctx))
		_, err := c.Put(ctx, name+"/data", "")
		require.NoError(t, err)

		m := concurrency.NewMutex(sessionWithID(t, c, id), "jobs")
		require.Equal(t, concurrency.ErrLocked, m.TryLock(ctx))
		call := startBlocked(t, ctx, m.Lock)
		require.Len(t, etcdtest.Keys(t, c, name+"/"), 2)
		_, err = c.Delete(ctx, name+"/", clientv3.WithPrefix())
		require.NoError(t, err)
		require.NoError(t, promptly(t, call))
	})
}

func TestLeaseID_IsCheckedOnceForAnInheritedMultiMutex(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		var names []string
		for i := range 30 {
			names = append(names, fmt.Sprint("jobs", i))
		}
		other, _ := b.Client("former")
		former := session(t, other)
		require.NoError(t, concurrency.NewMultiMutex(former, names...).Lock(t.Context()))
		other.Close()
		m := concurrency.NewMultiMutex(session(t, c, concurrency.WithLease(former.Lease())), names...)
		network.SetRoundTrip(virtual.RoundTrip{Min: 20 * time.Millisecond, Max: 20 * time.Millisecond})
		require.NoError(t, within(t, 200*time.Millisecond, func() error { return m.Lock(t.Context()) }))
	})
}

func TestLeaseID_OfNoLease(t *testing.T) {
	eachChosenID(t, func(t *testing.T, c *clientv3.Client, id clientv3.LeaseID) {
		s, err := concurrency.NewSession(c, concurrency.WithLease(id))
		if id > 0 {
			require.Equal(t, rpctypes.ErrLeaseNotFound, err)
			return
		}
		require.NoError(t, err)
		require.Equal(t, concurrency.ErrLeaseGone, context.Cause(s.Ctx()))
		observed := concurrency.NewElection(s, "primary").Observe(t.Context())
		require.NoError(t, concurrency.NewElection(session(t, c), "primary").Campaign(t.Context(), "a"))
		require.Equal(t, "a", string((<-observed).Kvs[0].Value))
		require.NoError(t, s.Close())
	})
}

func TestTTL_AtBothEnds(t *testing.T) {
	t.Parallel()
	const longest = min(clientv3.MaxLeaseTTL, math.MaxInt)
	for _, ttl := range []int{1, longest} {
		inVirtualTime(t, func(t *testing.T) {
			c := client(t)
			s := session(t, c, concurrency.WithTTL(ttl))
			heir := session(t, client(t), concurrency.WithLease(granted(t, c, int64(ttl))), concurrency.WithTTL(ttl))
			locks := concurrency.NewLocks(c, concurrency.WithTTL(ttl))
			defer locks.Close(t.Context())
			held, err := locks.Acquire(t.Context(), "held")
			require.NoError(t, err)
			excludes(t, lockOf(s, "lock"), heir, "lock")
			time.Sleep(time.Minute)
			require.NoError(t, held.Release(t.Context()))
			for _, s := range []*concurrency.Session{s, heir} {
				require.GreaterOrEqual(t, s.TTL(), time.Duration(ttl)*time.Second)
				require.NoError(t, s.Health())
				require.NoError(t, s.Close())
			}
		})
	}
	if longest < math.MaxInt {
		_, err := concurrency.NewSession(client(t), concurrency.WithTTL(math.MaxInt))
		require.Equal(t, rpctypes.ErrLeaseTTLTooLarge, err)
	}
}

func TestName_AnyBytes(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"", "/", "\x00", "\xff", "a\xff\xff", "-", "~r", strings.Repeat("n", 64<<10)} {
		inVirtualTime(t, func(t *testing.T) {
			s, rival := session(t, client(t)), session(t, client(t))
			for _, k := range handleKinds {
				excludes(t, k.handle(s, name), rival, name)
			}
		})
	}
}

func TestResumeElection_ImpossibleRevision(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(t *testing.T) {
		ctx, c := t.Context(), client(t)
		s := session(t, c)
		key := fmt.Sprintf("primary/%x", s.Lease())
		for _, rev := range []int64{math.MinInt64, -1, 0, math.MaxInt64} {
			e := concurrency.ResumeElection(s, "primary/", key, rev)
			require.Equal(t, concurrency.ErrElectionNotLeader, e.Proclaim(ctx, "a"))
			require.NoError(t, concurrency.ResumeElection(s, "primary/", key, rev).Resign(ctx))
			require.NoError(t, e.Campaign(ctx, "b"))
			require.NoError(t, e.Proclaim(ctx, "c"))
			require.NoError(t, e.Resign(ctx))
			require.Empty(t, etcdtest.Keys(t, c, "primary/"))
		}
	})
}
