package api_test

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// eachKindAcrossRestores runs a test for elections and for each kind of lock, in virtual time.
func eachKindAcrossRestores(t *testing.T, test func(t *testing.T, s *service, p *process, open func() holder)) {
	t.Parallel()
	kinds := maps.Clone(suffixKinds)
	kinds["Mutex"], kinds["LocalMutex"], kinds["Election"] = viaSession(lockOf), viaSession(localMutexOf), viaSession(leadershipOf)
	for name, kind := range kinds {
		t.Run(name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				p := s.process("process")
				_, err := p.Session(t.Context()) // so that each backup has its lease
				require.NoError(t, err)
				test(t, s, p, func() holder { return kind(t, p, "lock") })
			})
		})
	}
}

// bump raises the revision, as etcdutl's --bump-revision does after a restore.
func (s *service) bump() {
	for range 20 {
		_, err := s.outside.Put(s.T().Context(), "bump", "")
		require.NoError(s.T(), err)
	}
}

// refuseOnce fails the next transaction, so that a join is retried and may take a key that it finds for its own.
func (p *process) refuseOnce() {
	p.setGateway(func(context.Context, *pb.TxnRequest) error {
		p.setGateway(nil)
		return rpctypes.ErrGRPCLeaderChanged
	})
}

func TestRestore_ReleasedTicketIsNotUsedAgain(t *testing.T) {
	eachKindAcrossRestores(t, func(t *testing.T, s *service, p *process, open func() holder) {
		former := open()
		require.NoError(t, former.take(t.Context()))
		rival := lockOf(session(t, s.outside), "lock")
		rivalLocks := startBlocked(t, t.Context(), rival.take)
		restore := backUp(s.Bubble)
		require.NoError(t, former.giveBack(t.Context()))
		require.NoError(t, rivalLocks.Wait(t))
		restore()
		s.bump()

		p.refuseOnce()
		h := open()
		call := etcdtest.Go(func() error { return h.take(t.Context()) })
		s.Sleep(time.Minute)
		etcdtest.RequireBlocked(t, call)
		token := rival.Rev()
		require.NoError(t, rival.giveBack(t.Context()))
		require.NoError(t, call.Wait(t))
		require.Greater(t, h.Rev(), token)
	})
}

func TestRestore_EvictedWaiterQueuesAgain(t *testing.T) {
	eachKindAcrossRestores(t, func(t *testing.T, s *service, p *process, open func() holder) {
		first := lockOf(session(t, s.outside), "lock")
		require.NoError(t, first.take(t.Context()))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		evicted := startBlocked(t, ctx, open().take)
		s.Sleep(time.Second)
		rival := lockOf(session(t, s.outside), "lock")
		rivalLocks := startBlocked(t, t.Context(), rival.take)
		restore := backUp(s.Bubble)
		s.Sleep(5 * time.Second)
		for _, kv := range etcdtest.Keys(t, s.outside, "lock/")[1:2] {
			_, err := s.outside.Delete(t.Context(), string(kv.Key))
			require.NoError(t, err)
		}
		s.Sleep(time.Second)
		cancel() // Locks would queue again by itself
		require.Error(t, evicted.Wait(t))
		firstKey := first.Key()
		require.NoError(t, first.giveBack(t.Context()))
		require.NoError(t, rivalLocks.Wait(t))
		restore()
		s.bump()
		_, err := s.outside.Delete(t.Context(), firstKey)
		require.NoError(t, err)

		p.refuseOnce()
		call := etcdtest.Go(func() error { return open().take(t.Context()) })
		s.Sleep(time.Minute)
		etcdtest.RequireBlocked(t, call)
		require.NoError(t, rival.giveBack(t.Context()))
		require.NoError(t, call.Wait(t))
	})
}

// The server stops after the join and before the watch, so no broken watch tells the waiter that its key is gone.
func TestRestore_WaiterWhoseWatchBeginsAfterwards(t *testing.T) {
	eachKindAcrossRestores(t, func(t *testing.T, s *service, _ *process, open func() holder) {
		first := lockOf(session(t, s.outside), "lock")
		require.NoError(t, first.take(t.Context()))
		restore := backUp(s.Bubble)
		s.bump()

		ctx, stopWatching := context.WithCancel(t.Context())
		joins := s.outside.Watch(ctx, "lock/", clientv3.WithPrefix())
		h := open()
		call := etcdtest.Go(func() error { return h.take(t.Context()) })
		<-joins
		stopWatching()
		restore()
		s.Sleep(time.Second)

		// The release gets a later revision than the join had.
		s.bump()
		s.bump()
		require.NoError(t, first.giveBack(t.Context()))

		if err := call.Wait(t); err != nil {
			require.ErrorIs(t, err, concurrency.ErrSessionExpired)
			return
		}
		resp, err := s.outside.Txn(t.Context()).If(h.owns()).Commit() // Locks has queued again
		require.NoError(t, err)
		require.True(t, resp.Succeeded, "the lock is held without a key")
	})
}

// releaseAcross calls release and then restore. The deletion stays in flight until arrive is called.
func (s *service) releaseAcross(restore func(), p *process, release func(context.Context) error) (arrive func()) {
	var restored atomic.Bool
	arrived := make(chan struct{})
	p.setGateway(func(ctx context.Context, _ *pb.TxnRequest) error {
		if restored.Load() {
			return nil
		}
		select {
		case <-arrived:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	})
	ctx, cancel := context.WithTimeout(s.T().Context(), 100*time.Millisecond)
	defer cancel()
	_ = release(ctx)
	s.Sleep(time.Second)
	restore()
	restored.Store(true)
	return func() {
		close(arrived)
		s.Sleep(time.Second)
	}
}

// Without a bump, a quiet server gives the next ticket the key and the revision of the one that is being deleted.
func TestRestore_DeletionInFlightFreesNoLaterLock(t *testing.T) {
	eachKindAcrossRestores(t, func(t *testing.T, s *service, p *process, open func() holder) {
		restore := backUp(s.Bubble)
		former := open()
		require.NoError(t, former.take(t.Context()))
		key, token := former.Key(), former.Rev()
		arrive := s.releaseAcross(restore, p, former.giveBack)

		h := open()
		require.NoError(t, h.take(t.Context()))
		require.False(t, h.Key() == key && h.Rev() == token, "it has the same ticket")
		arrive()
		require.Len(t, etcdtest.Keys(t, s.outside, "lock/"), 1)
		require.NoError(t, h.Ctx().Err())
	})
}

// The deletion hits the next ticket, and its response overtakes that of the join.
func TestRestore_DeletionInFlightLetsNobodyHoldWithoutAKey(t *testing.T) {
	eachKindAcrossRestores(t, func(t *testing.T, s *service, p *process, open func() holder) {
		restore := backUp(s.Bubble)
		former := open()
		require.NoError(t, former.take(t.Context()))
		arrive := s.releaseAcross(restore, p, former.giveBack)

		p.joinDelay.Store(int64(200 * time.Millisecond))
		h := open()
		taking := etcdtest.Go(func() error { return h.take(t.Context()) })
		s.Sleep(50 * time.Millisecond)
		arrive()
		require.NoError(t, taking.Wait(t))
		require.Len(t, etcdtest.Keys(t, s.outside, "lock/"), 1)
	})
}

func TestRestore_DeletionInFlightSparesAnotherMultiMutex(t *testing.T) {
	t.Parallel()
	for _, names := range [][]string{{"b", "c"}, {"c", "b"}} {
		t.Run(strings.Join(names, ","), func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				p := s.process("process")
				session, err := p.Session(t.Context())
				require.NoError(t, err)
				restore := backUp(s.Bubble)
				former := concurrency.NewMultiMutex(session, "a", "b")
				require.NoError(t, former.Lock(t.Context()))
				arrive := s.releaseAcross(restore, p, former.Unlock)
				require.NoError(t, concurrency.NewMultiMutex(session, names...).Lock(t.Context()))
				arrive()
				require.Len(t, etcdtest.Keys(t, s.outside, "b/"), 1)
			})
		})
	}
}

// Without a bump, the next holder gets the revision of one that has noticed its loss, but has not unlocked yet.
func TestRestore_LostHolderFreesNoLaterLock(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		session := s.current()
		restore := backUp(s.Bubble)
		former, next := concurrency.NewMutex(session, "lock"), concurrency.NewMutex(session, "lock")
		require.NoError(t, former.Lock(t.Context()))
		token, lost := former.Rev(), former.Ctx()
		s.Sleep(time.Second)
		restore()
		s.Sleep(time.Minute)
		require.Error(t, lost.Err())
		require.NoError(t, next.Lock(t.Context()))
		require.Equal(t, token, next.Rev())
		require.NoError(t, former.Unlock(t.Context()))
		require.Len(t, etcdtest.Keys(t, s.outside, "lock/"), 1)
		require.NoError(t, next.Ctx().Err())
	})
}

// Without a bump, a waiter gets the revision of a holder that has noticed its loss, but has not unlocked yet.
func TestRestore_LostHolderEvictsNoWaiter(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		session, rival := s.current(), concurrency.NewMutex(session(t, s.outside), "lock")
		former, next := concurrency.NewMutex(session, "lock"), concurrency.NewMutex(session, "lock")
		restore := backUp(s.Bubble)
		_, err := s.outside.Put(t.Context(), "in place of the rival", "")
		require.NoError(t, err)
		require.NoError(t, former.Lock(t.Context()))
		token, lost := former.Rev(), former.Ctx()
		s.Sleep(time.Second)
		restore()
		s.Sleep(time.Minute)
		require.Error(t, lost.Err())

		require.NoError(t, rival.Lock(t.Context()))
		waiter := startBlocked(t, t.Context(), next.Lock)
		require.NoError(t, former.Unlock(t.Context()))
		require.NoError(t, rival.Unlock(t.Context()))
		require.NoError(t, waiter.Wait(t))
		require.Equal(t, token, next.Rev())
	})
}

// Without a bump, the next join gets the revision of a holder that has not noticed its loss.
func TestRestore_GuardOfALostHolderStaysFalse(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		l := &lockTest{name: "lock", session: s.current(), outside: s.outside}
		restore, former := backUp(s.Bubble), l.handle()
		require.NoError(t, former.Lock(t.Context()))
		guard := former.IsOwner()
		restore()
		require.NoError(t, l.handle().Lock(t.Context()))
		require.False(t, l.isTrue(t, guard))
	})
}

// Two handles overlap, so the session still remembers the release. Without a bump, the waiter's ticket is older than that one.
func TestRestore_WaiterThatGivesUpLeavesNoKey(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		first, second := viaSession(lockOf)(t, p, "lock"), viaSession(lockOf)(t, p, "lock")
		rival, restore := lockOf(session(t, s.outside), "lock"), backUp(s.Bubble)
		s.bump()
		require.NoError(t, first.take(t.Context()))
		p.setGateway(func(context.Context, *pb.TxnRequest) error {
			p.setGateway(nil)
			return second.take(t.Context())
		})
		require.NoError(t, first.giveBack(t.Context()))
		s.Sleep(time.Second)
		restore()

		require.NoError(t, rival.take(t.Context()))
		ctx, giveUp := context.WithCancel(t.Context())
		waiter := startBlocked(t, ctx, first.take)
		etcdtest.WaitKeys(t, s.outside, "lock/", 2)
		etcdtest.Settle()
		giveUp()
		require.Equal(t, context.Canceled, waiter.Wait(t))
		require.Len(t, etcdtest.Keys(t, s.outside, "lock/"), 1)
	})
}

// replaceByRestore returns a holder whose ticket a restore has replaced with an older one, behind which a rival waits.
// Nobody has asked for the holder's Ctx.
func (s *service) replaceByRestore() (*lockTest, *concurrency.Mutex) {
	t := s.T()
	t.Helper()
	l := &lockTest{name: "lock", session: s.current(), outside: s.outside}
	holder := l.handle()
	require.NoError(t, holder.Lock(t.Context()))
	l.put(t, "lock/rival", clientv3.NoLease)
	restore := backUp(s.Bubble)
	require.NoError(t, holder.Unlock(t.Context()))
	l.delete(t, "lock/rival")
	require.NoError(t, holder.Lock(t.Context()))
	restore()
	s.bump()
	return l, holder
}

// The other handle deletes the restored ticket, which lets the rival in.
func TestRestore_HolderHearsOfALossThatAnotherHandleHasFound(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		l, holder := s.replaceByRestore()
		require.Equal(t, concurrency.ErrLocked, l.handle().TryLock(t.Context()))
		require.EqualValues(t, unheldRev, holder.Rev())
	})
}

// A writer has another key, so it sees the restored ticket only in the queue.
func TestRestore_WaiterLetsNoRivalInBehindAHoldersBack(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		l, holder := s.replaceByRestore()
		key := holder.Key()
		startBlocked(t, t.Context(), writerOf(l.session, l.name).take)
		if holder.Rev() != unheldRev {
			require.Equal(t, key, string(etcdtest.Keys(t, s.outside, l.name)[0].Key), "the head of the queue")
		}
	})
}

// holdBehind acquires with lock after former has had its turn, and then restores a backup in which former still holds.
func (s *service) holdBehind(former *concurrency.Mutex, lock func(context.Context) error) {
	t := s.T()
	t.Helper()
	require.NoError(t, former.Lock(t.Context()))
	call := startBlocked(t, t.Context(), lock)
	restore := backUp(s.Bubble)
	require.NoError(t, former.Unlock(t.Context()))
	require.NoError(t, call.Wait(t))
	restore()
	s.bump()
}

// The restore brings back a key ahead of the holder's.
func TestRestore_HolderThatTriesAgainLeavesNoKey(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		former, holder := concurrency.NewMutex(session(t, s.outside), "lock"), concurrency.NewMutex(s.current(), "lock")
		s.holdBehind(former, holder.Lock)
		require.Equal(t, concurrency.ErrLocked, holder.TryLock(t.Context()))
		require.NoError(t, etcdtest.Go(func() error { return former.Lock(t.Context()) }).Wait(t))
	})
}

// The restore brings back a key ahead of the holder's in one queue. The holder asks again, and learns of its loss that way.
func TestRestore_MultiMutexThatAsksAgainLeavesNoKey(t *testing.T) {
	t.Parallel()
	for name, askAgain := range map[string]func(*testing.T, *service, *concurrency.MultiMutex){
		"Tries": func(t *testing.T, _ *service, m *concurrency.MultiMutex) {
			require.Equal(t, concurrency.ErrLocked, m.TryLock(t.Context()))
		},
		"WaitsAndIsEvicted": func(t *testing.T, s *service, m *concurrency.MultiMutex) {
			key, again := m.Keys()[0], startBlocked(t, t.Context(), m.Lock)
			_, err := s.outside.Delete(t.Context(), key)
			require.NoError(t, err)
			require.ErrorIs(t, again.Wait(t), concurrency.ErrSessionExpired)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				former, m := concurrency.NewMutex(session(t, s.outside), "a"), concurrency.NewMultiMutex(s.current(), "a", "b")
				s.holdBehind(former, m.Lock)

				s.network.SetRoundTrip(virtual.RoundTrip{Min: 20 * time.Millisecond, Max: 20 * time.Millisecond})
				askAgain(t, s, m)
				require.EqualValues(t, unheldRev, m.Rev())
				require.Len(t, etcdtest.Keys(t, s.outside, "a/"), 1)
				require.Empty(t, etcdtest.Keys(t, s.outside, "b/"))
			})
		})
	}
}

// A holder and a waiter have the same process, and the restore replaces the holder's ticket with an older one.
func TestRestore_OlderTicketGoesWithTheRelease(t *testing.T) {
	eachKindAcrossRestores(t, func(t *testing.T, s *service, p *process, open func() holder) {
		h := open()
		require.NoError(t, h.take(t.Context()))
		restore := backUp(s.Bubble)
		require.NoError(t, h.giveBack(t.Context()))
		require.NoError(t, h.take(t.Context()))
		restore()
		s.bump()

		waiter := viaSession(permitOf(1))(t, p, "lock")
		call := etcdtest.Go(func() error { return waiter.take(t.Context()) })
		s.Sleep(time.Second)
		if !clientkind.Intercepted() { // otherwise the older ticket could be another tenant's leftover, so the waiter deletes it
			etcdtest.RequireBlocked(t, call)
		}
		_ = h.giveBack(t.Context()) // some kinds report the loss
		s.Sleep(time.Second)
		require.NoError(t, promptly(t, call))
	})
}

func TestRestore_OlderTicketGoesWithAWaiterThatFails(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		m, rival := concurrency.NewMutex(s.current(), "lock"), concurrency.NewMutex(session(t, s.outside), "lock")
		require.NoError(t, m.Lock(t.Context()))
		restore := backUp(s.Bubble)
		require.NoError(t, m.Unlock(t.Context()))
		require.NoError(t, rival.Lock(t.Context()))
		waiter := startBlocked(t, t.Context(), m.Lock)
		restore()
		s.bump()

		require.Equal(t, concurrency.ErrSessionExpired, waiter.Wait(t))
		s.Sleep(time.Second)
		require.Empty(t, etcdtest.Keys(t, s.outside, "lock/"))
	})
}

// The handle forgets a leadership that Proclaim has found lost, so no Resign would find the older ticket.
func TestRestore_OlderTicketGoesWithAProclaimThatFails(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		e := concurrency.NewElection(s.current(), "election")
		require.NoError(t, e.Campaign(t.Context(), "first"))
		restore := backUp(s.Bubble)
		require.NoError(t, e.Resign(t.Context()))
		require.NoError(t, e.Campaign(t.Context(), "second"))
		restore()
		s.bump()

		require.Equal(t, concurrency.ErrElectionNotLeader, e.Proclaim(t.Context(), "third"))
		s.Sleep(time.Second)
		require.Empty(t, etcdtest.Keys(t, s.outside, "election/"))
	})
}

// An inherited ticket is spared only until the session has released it.
func TestRestore_OlderTicketGoesEvenIfItWasInherited(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		l, lease := &lockTest{name: prefix(t), outside: s.outside}, granted(t, s.outside, 600)
		l.put(t, fmt.Sprintf("%s/%x", l.name, lease), lease)
		m := concurrency.NewMutex(session(t, s.client, concurrency.WithLease(lease)), l.name)
		require.NoError(t, m.Lock(t.Context()))
		restore := backUp(s.Bubble)
		require.NoError(t, m.Unlock(t.Context()))
		require.NoError(t, m.Lock(t.Context()))
		restore()
		s.bump()

		require.NoError(t, m.Unlock(t.Context()))
		s.Sleep(time.Second)
		require.Empty(t, etcdtest.Keys(t, s.outside, l.name))
	})
}

// Without a bump, new tickets are older than those that have ended. That must not cost a request for each revision.
func TestRestore_RevisionsGoBack(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		h := viaSession(lockOf)(t, p, "lock")
		restore := backUp(s.Bubble)
		s.bump()
		require.NoError(t, h.take(t.Context()))
		restore()
		s.Sleep(time.Second)
		p.sent()
		require.NoError(t, h.take(t.Context()))
		txns, _ := p.sent()
		require.Len(t, txns, 1)
	})
}

func TestRestore_SuccessorDoesNotUseItsReleasedTicketAgain(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		m := concurrency.NewMutex(session(t, s.outside, concurrency.WithLease(granted(t, s.outside, 600))), "lock")
		require.NoError(t, m.Lock(t.Context()))
		released, restore := m.Rev(), backUp(s.Bubble)
		require.NoError(t, m.Unlock(t.Context()))
		restore()
		require.NoError(t, m.Lock(t.Context()))
		require.Greater(t, m.Rev(), released)
	})
}

func TestRestore_TicketThatEndedBeforeTheHandOverIsNotUsedAgain(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		predecessor := session(t, s.outside)
		m := concurrency.NewMutex(predecessor, "lock")
		require.NoError(t, m.Lock(t.Context()))
		released, restore := m.Rev(), backUp(s.Bubble)
		require.NoError(t, m.Unlock(t.Context()))
		predecessor.Orphan()
		m = concurrency.NewMutex(session(t, s.outside, concurrency.WithLease(predecessor.Lease())), "lock")
		restore()
		require.NoError(t, m.Lock(t.Context()))
		require.Greater(t, m.Rev(), released)
	})
}

func TestRestore_InheritedTicketIsNotUsedTwice(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		lease, err := s.outside.Grant(t.Context(), 600)
		require.NoError(t, err)
		put, err := s.outside.Put(t.Context(), fmt.Sprintf("lock/%x", lease.ID), "", clientv3.WithLease(lease.ID))
		require.NoError(t, err)
		m := concurrency.NewMutex(session(t, s.outside, concurrency.WithLease(lease.ID)), "lock")
		require.NoError(t, m.Lock(t.Context()))
		require.Equal(t, put.Header.Revision, m.Rev())
		restore := backUp(s.Bubble)
		require.NoError(t, m.Unlock(t.Context()))
		restore()
		require.NoError(t, m.Lock(t.Context()))
		require.Greater(t, m.Rev(), put.Header.Revision)
	})
}

// A resumed ticket may be the program's mistake, unless a join of the session has shown it, before or afterwards.
func TestRestore_ResumedTicketIsNotUsedAgain(t *testing.T) {
	t.Parallel()
	for order, joinsFirst := range map[string]bool{"LockThenResume": true, "ResumeThenLock": false} {
		t.Run(order, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				own, name := session(t, s.client), prefix(t)
				first := concurrency.NewMutex(own, name)
				if !joinsFirst {
					first = concurrency.NewMutex(session(t, s.outside, concurrency.WithLease(own.Lease())), name)
				}
				require.NoError(t, first.Lock(t.Context()))
				m := concurrency.ResumeMutex(own, name, first.Key(), first.Rev())
				if !joinsFirst {
					require.NoError(t, m.Lock(t.Context()))
				}

				released, restore := m.Rev(), backUp(s.Bubble)
				require.NoError(t, m.Unlock(t.Context()))
				restore()
				require.NoError(t, m.Lock(t.Context()))
				require.Greater(t, m.Rev(), released)
			})
		})
	}
}
