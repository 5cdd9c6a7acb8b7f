package api_test

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// numberedKinds acquire the lock with a name by a key that has a number, with a new handle each time.
var numberedKinds = map[string]func(*testing.T, *process, string) holder{
	"Locks":       viaLocks(),
	"LocksShared": viaLocks(concurrency.Shared()),
	"LocksPermit": viaLocks(concurrency.Permits(3)),
	"Reader":      viaSession(readerOf),
	"Permit":      viaSession(permitOf(3)),
	"MultiMutex":  viaSession(multiMutexOf),
}

func viaLocks(opts ...concurrency.LockOption) func(*testing.T, *process, string) holder {
	return func(t *testing.T, p *process, name string) holder {
		h := &locksHandle{tb: t, locks: p.Locks, name: name, options: opts}
		take := func(ctx context.Context) error { return h.acquire(ctx) }
		try := func(ctx context.Context) error { return h.acquire(ctx, concurrency.MaxWait(0)) }
		return holder{h, take, try, h.release, h.isOwner, h.do, concurrency.ErrLockReleased}
	}
}

func viaSession(kind func(*concurrency.Session, string) holder) func(*testing.T, *process, string) holder {
	return func(t *testing.T, p *process, name string) holder {
		s, err := p.Session(t.Context())
		assert.NoError(t, err)
		return kind(s, name)
	}
}

// eachNumbered runs a test for each kind, in virtual time.
func eachNumbered(t *testing.T, test func(t *testing.T, s *service, p *process, open func(name string) holder)) {
	t.Parallel()
	for name, kind := range numberedKinds {
		t.Run(name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				p := s.process("process")
				test(t, s, p, func(name string) holder { return kind(t, p, name) })
			})
		})
	}
}

// useTogether has n handles hold the lock "lock" for a moment, at once as far as their kind allows.
func useTogether(t *testing.T, n int, open func(string) holder) {
	together(n, func(int) {
		assert.NoError(t, open("lock").during(t.Context(), func(context.Context) error {
			time.Sleep(10 * time.Millisecond)
			return nil
		}))
	})
}

// repeat has a proxy send the transactions again, without the process's knowledge.
func (s *service) repeat(txns []*pb.TxnRequest) {
	for _, txn := range txns {
		_, err := pb.NewKVClient(s.outside.ActiveConnection()).Txn(s.T().Context(), txn)
		require.NoError(s.T(), err)
	}
}

func TestKeys_FollowTheConcurrency(t *testing.T) {
	eachNumbered(t, func(t *testing.T, _ *service, p *process, open func(string) holder) {
		for range 20 {
			useTogether(t, 4, open)
		}
		txns, _ := p.sent()
		keys := slices.DeleteFunc(keysPut(txns...), func(key string) bool { return !strings.HasPrefix(key, "lock/") })
		require.LessOrEqual(t, len(slices.Compact(slices.Sorted(slices.Values(keys)))), 4)
	})
}

func TestKeys_RepeatedReleaseFreesNoLaterLock(t *testing.T) {
	eachNumbered(t, func(t *testing.T, s *service, p *process, open func(string) holder) {
		held := make([]holder, 20) // enough for batches
		take := func(i int) {
			held[i] = open("lock" + strconv.Itoa(i) + "x")
			assert.NoError(t, held[i].take(t.Context()))
		}
		together(len(held), take)
		key := held[0].Key()
		p.sent()
		together(len(held), func(i int) { assert.NoError(t, held[i].giveBack(t.Context())) })
		releases, _ := p.sent()
		together(len(held), take)
		require.Equal(t, key, held[0].Key())
		s.repeat(releases)
		for _, h := range held {
			resp, err := s.outside.Txn(t.Context()).If(h.owns()).Commit()
			require.NoError(t, err)
			require.True(t, resp.Succeeded)
		}
	})
}

func TestKeys_RepeatedJoinsGoWithTheNextCall(t *testing.T) {
	eachNumbered(t, func(t *testing.T, s *service, p *process, open func(string) holder) {
		useTogether(t, 3, open)
		txns, _ := p.sent()
		joins := slices.DeleteFunc(txns, func(txn *pb.TxnRequest) bool { return keysPut(txn) == nil })
		for _, ask := range []func(holder, context.Context) error{
			func(h holder, ctx context.Context) error { return h.take(ctx) },
			func(h holder, ctx context.Context) error { return h.try(ctx) },
		} {
			slices.Reverse(joins)
			s.repeat(joins)
			require.NotEmpty(t, etcdtest.Keys(t, s.outside, "lock/"))
			h := open("lock")
			require.NoError(t, within(t, time.Second, func() error { return ask(h, t.Context()) }))
			require.NoError(t, h.giveBack(t.Context()))
			s.Sleep(time.Second)
			require.Empty(t, etcdtest.Keys(t, s.outside, "lock"))
		}
	})
}

// The join is repeated while the response to the release is on its way, and another call is already waiting.
func TestKeys_StrayBeforeItsNumberIsFree(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		open := func() holder { return viaSession(permitOf(1))(t, p, "lock") }
		first, second := open(), open()
		require.NoError(t, first.take(t.Context()))
		join, _ := p.sent()
		var waiter *etcdtest.Call
		p.setGateway(func(_ context.Context, release *pb.TxnRequest) error {
			p.setGateway(nil)
			s.repeat([]*pb.TxnRequest{release, join[0]})
			waiter = startBlocked(t, t.Context(), second.take)
			return nil
		})
		require.NoError(t, first.giveBack(t.Context()))
		require.NoError(t, promptly(t, waiter))
	})
}

func TestKeys_StrayReaderBesideALongOne(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		open := func(name string) holder { return viaLocks(concurrency.Shared())(t, p, name) }
		require.NoError(t, open("lock").take(t.Context()))
		p.sent()
		useTogether(t, 3, open)
		txns, _ := p.sent()
		s.repeat(slices.DeleteFunc(txns, func(txn *pb.TxnRequest) bool { return keysPut(txn) == nil }))
		useTogether(t, 1, open)
		s.Sleep(time.Second)
		require.Len(t, etcdtest.Keys(t, s.outside, "lock/"), 1)
	})
}

func TestKeys_StraysOfOtherKindsAreNoRivals(t *testing.T) {
	eachNumbered(t, func(t *testing.T, s *service, p *process, open func(string) holder) {
		useTogether(t, 1, open)
		txns, _ := p.sent()
		s.repeat(txns[:1])
		require.NoError(t, viaSession(lockOf)(t, p, "lock").try(t.Context()))
	})
}

func TestKeys_StraysGoTogether(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		const strays, trip = 12, 100 * time.Millisecond
		p := s.process("process")
		useTogether(t, strays, func(name string) holder { return viaSession(permitOf(strays))(t, p, name) })
		txns, _ := p.sent()
		joins := slices.DeleteFunc(txns, func(txn *pb.TxnRequest) bool { return keysPut(txn) == nil })
		p.setGateway(func(context.Context, *pb.TxnRequest) error {
			time.Sleep(trip)
			return nil
		})
		h := viaLocks()(t, p, "lock")
		for trips, ask := range map[time.Duration]func(context.Context) error{4: h.take, 6: h.try} {
			s.repeat(joins)
			require.Len(t, etcdtest.Keys(t, s.outside, "lock/"), strays)
			require.NoError(t, within(t, trips*trip, func() error { return ask(t.Context()) }))
			require.NoError(t, h.giveBack(t.Context()))
			s.Sleep(time.Second)
		}
	})
}

func TestKeys_RestoredTicketIsNotHandedOutAgain(t *testing.T) {
	eachNumbered(t, func(t *testing.T, s *service, p *process, open func(string) holder) {
		former := open("lock")
		require.NoError(t, former.take(t.Context()))
		token, restore := former.Rev(), backUp(s.Bubble)
		require.NoError(t, former.giveBack(t.Context()))
		restore()
		p.setGateway(func(context.Context, *pb.TxnRequest) error {
			p.setGateway(nil)
			return rpctypes.ErrGRPCLeaderChanged // so the retry may find a key of the first attempt
		})
		h := open("lock")
		require.NoError(t, h.take(t.Context()))
		require.Greater(t, h.Rev(), token)
		require.Len(t, etcdtest.Keys(t, s.outside, "lock/"), 1)
	})
}

// Another client on the lease has numbers of its own, and its keys are no strays.
func TestKeys_OfAnotherClientOnTheLeaseStay(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		lease := s.current().Lease()
		permit := concurrency.NewSemaphore(session(t, s.outside, concurrency.WithLease(lease)), "lock", 1)
		require.NoError(t, permit.Acquire(t.Context()))
		requireNotAcquired(t, s.Do(t.Context(), "lock", noWork, concurrency.Permits(1), concurrency.MaxWait(time.Second)), concurrency.ErrLocked)
		require.Equal(t, permit.Key(), string(etcdtest.Keys(t, s.outside, "lock/")[0].Key))
	})
}

// The sweep for a MultiMutex whose join was lost finds the key by which another one holds.
func TestKeys_SweepSparesAnotherMultiMutex(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		session, err := p.Session(t.Context())
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		p.setGateway(func(context.Context, *pb.TxnRequest) error {
			p.setGateway(nil)
			cancel()
			return context.Canceled
		})
		require.Equal(t, context.Canceled, concurrency.NewMultiMutex(session, "a", "b").Lock(ctx))
		require.NoError(t, concurrency.NewMultiMutex(session, "c", "b").Do(t.Context(), func(ctx context.Context) error {
			s.Sleep(time.Minute)
			return ctx.Err()
		}))
	})
}
