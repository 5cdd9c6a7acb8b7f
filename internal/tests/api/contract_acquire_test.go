package api_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	upstream "go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// This file is the contract that all kinds of lock share: acquiring, waiting and releasing. It
// continues in contract_ctx_test.go, contract_do_test.go and the other files of this area.

func TestAcquire_FreeLock(t *testing.T) {
	t.Parallel()
	eachAcquisition(t, func(t *testing.T, l *lockTest, h holder) {
		ctx, rival := t.Context(), l.rival(t)
		require.NoError(t, h.take(ctx))
		kvs := etcdtest.Keys(t, l.outside, l.name+"/")
		require.Len(t, kvs, 1)
		require.Equal(t, string(kvs[0].Key), h.Key())
		require.Equal(t, kvs[0].CreateRevision, h.Rev())
		require.EqualValues(t, l.session.Lease(), kvs[0].Lease)
		require.True(t, l.isTrue(t, h.owns()))
		require.Equal(t, concurrency.ErrLocked, rival.TryLock(ctx))

		require.NoError(t, h.giveBack(ctx))
		require.Empty(t, l.sessionKeys(t))
		require.False(t, l.isTrue(t, h.owns()))
		require.NoError(t, rival.TryLock(ctx))
	})
}

func TestAcquire_Again(t *testing.T) {
	t.Parallel()
	eachLock(t, reentrantKinds, func(t *testing.T, l *lockTest, h holder) {
		ctx := t.Context()
		require.NoError(t, h.take(ctx))
		rev := h.Rev()
		waiter := startBlocked(t, ctx, l.opponent(t).take)
		l.takeAgain(t, h.take)
		if h.try != nil {
			l.takeAgain(t, h.try)
		}
		require.Equal(t, rev, h.Rev())
		etcdtest.RequireBlocked(t, waiter)
		require.NoError(t, h.giveBack(ctx))
		require.NoError(t, promptly(t, waiter), "one release is enough")
	})
}

func TestAcquire_AfterUnnoticedLoss(t *testing.T) {
	t.Parallel()
	eachLock(t, reentrantKinds, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
		rev := h.Rev()
		l.delete(t, h.Key())
		require.NoError(t, h.take(t.Context()))
		require.Greater(t, h.Rev(), rev)
		require.True(t, l.isTrue(t, h.owns()))
	})
}

func TestAcquire_GoroutinesShareHandle(t *testing.T) {
	t.Parallel()
	eachLock(t, guardedKinds, func(t *testing.T, l *lockTest, h holder) {
		ctx := t.Context()
		var calls []*etcdtest.Call
		for range 10 {
			calls = append(calls, etcdtest.Go(func() error { return h.take(ctx) }))
		}
		results := map[error]int{}
		for _, call := range calls {
			results[call.Wait(t)]++
		}
		require.Equal(t, map[error]int{nil: 1, concurrency.ErrHeld: 9}, results)
		l.waitKeys(t, 1)
		require.NoError(t, h.giveBack(ctx))
		require.NoError(t, h.take(ctx))
		require.NoError(t, h.giveBack(ctx))
		require.Empty(t, l.sessionKeys(t))
	})
}

func TestAcquire_TryWritesNothingIfBusy(t *testing.T) {
	t.Parallel()
	eachLock(t, tryKinds, func(t *testing.T, l *lockTest, h holder) {
		l.heldByOpponent(t)
		before := l.revision(t)
		l.requireError(t, concurrency.ErrLocked, h.try(t.Context()))
		etcdtest.Settle()
		require.Equal(t, before, l.revision(t))
	})
}

func TestAcquire_CanceledBeforeRequest(t *testing.T) {
	t.Parallel()
	eachAcquisition(t, func(t *testing.T, l *lockTest, h holder) {
		l.requireError(t, context.Canceled, h.take(cancelled()))
		etcdtest.Settle()
		require.Zero(t, l.faults.KV())
	})
}

func TestAcquire_CanceledBeforeResponse(t *testing.T) {
	t.Parallel()
	eachAcquisition(t, func(t *testing.T, l *lockTest, h holder) {
		l.givesUp(t, 1, h.take)
		l.requireWithdrawn(t)
		require.NoError(t, h.take(t.Context()))
	})
}

func TestAcquire_TransientErrors(t *testing.T) {
	t.Parallel()
	eachAcquisition(t, func(t *testing.T, l *lockTest, h holder) {
		before := l.revision(t)
		l.failTransiently()
		l.faults.LoseAnswer(fault.Txn, 4, rpctypes.ErrTooManyRequests)
		l.faults.LoseAnswer(fault.Txn, 5, context.DeadlineExceeded)
		require.NoError(t, h.take(t.Context()))
		require.Equal(t, before+1, h.Rev(), "the retry finds the key whose response was lost")
		held := h.Ctx()
		etcdtest.Settle()
		require.NoError(t, held.Err())
		require.True(t, l.isTrue(t, h.owns()))
		l.waitKeys(t, 1)
	})
}

func TestAcquire_PermanentError(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		l.deny(fault.Txn)
		l.requireError(t, rpctypes.ErrPermissionDenied, h.take(t.Context()))
		require.Empty(t, l.sessionKeys(t))
	})
}

// A request that is refused for its size has written nothing, so there is nothing to clean up.
func TestAcquire_NameTooLong(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, _ holder) {
		_, h := l.kind.open(t, l.client, strings.Repeat("n", 1<<20))
		require.ErrorContains(t, within(t, time.Second, func() error { return h.take(t.Context()) }), "large")
		time.Sleep(time.Minute)
		require.Equal(t, 1, l.faults.KV())
	})
}

func TestAcquire_UnresponsiveServer(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		ctx, cancel := context.WithCancel(t.Context())
		l.network.Stall(stallTime)
		call := startBlocked(t, ctx, h.take)
		cancel()
		l.requireError(t, context.Canceled, promptly(t, call))
		time.Sleep(stallTime) // the request arrives after all
		l.waitCleanedUp(t)
	})
}

// All kinds compete for one name. This test uses a real connection, so it also runs on the server
// that ETCD_BINARY names.
func TestAcquire_AllKindsExcludeEachOther(t *testing.T) {
	t.Parallel()
	l := newLockTest(t)
	var inside sync.RWMutex
	var wg sync.WaitGroup
	for _, k := range slices.Concat(allKinds, allKinds) {
		_, h := k.open(t, l.client, l.name)
		enter, leave := inside.TryLock, inside.Unlock
		if k.shared {
			enter, leave = inside.TryRLock, inside.RUnlock
		}
		work := func(ctx context.Context) error {
			if !enter() {
				return errors.New("another holder is inside")
			}
			defer leave()
			return guardedPut(ctx, l.outside, l.name+"-data", k.name, h.owns())
		}
		wg.Go(func() {
			for range 4 {
				assert.NoError(t, h.during(t.Context(), work), k.name)
			}
		})
	}
	wg.Wait()
	l.waitKeys(t, 0)
}

func TestWait_FirstComeFirstServed(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		ctx := t.Context()
		current := l.heldByOpponent(t)
		waiters := []holder{l.opponent(t), h, l.opponent(t)}
		var calls []*etcdtest.Call
		for _, w := range waiters {
			calls = append(calls, startBlocked(t, ctx, w.take))
		}
		for i, next := range waiters {
			etcdtest.RequireBlocked(t, calls[i:]...)
			token := current.Rev()
			require.NoError(t, current.giveBack(ctx))
			require.NoError(t, promptly(t, calls[i]))
			require.Greater(t, next.Rev(), token)
			current = next
		}
	})
}

// etcd serves a watch that starts at a past revision only every 100 ms. No waiter depends on that.
func TestWait_HandOverIsImmediate(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		ctx, current, next := t.Context(), l.heldByOpponent(t), h
		for range 4 {
			call := l.waits(t, 2, func() error { return next.take(ctx) })
			require.NoError(t, current.giveBack(ctx))
			released := time.Now()
			require.NoError(t, call.Wait(t))
			require.Less(t, time.Since(released), 10*time.Millisecond)
			current, next = next, current
		}
	})
}

func TestWait_PredecessorGivesUp(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		held := l.heldByOpponent(t)
		ctx, cancel := context.WithCancel(t.Context())
		middle := startBlocked(t, ctx, l.opponent(t).take)
		last := startBlocked(t, t.Context(), h.take)
		cancel()
		require.ErrorIs(t, middle.Wait(t), context.Canceled)
		etcdtest.RequireBlocked(t, last)
		require.NoError(t, held.giveBack(t.Context()))
		require.NoError(t, promptly(t, last))
	})
}

// A Mutex waits for all who share the lock, and those who come later wait for the Mutex.
func TestWait_MutexBetweenSharers(t *testing.T) {
	t.Parallel()
	kinds := []lockKind{{name: "Readers", handle: readerOf}, {name: "Permits", handle: permitOf(5)}}
	eachLock(t, kinds, func(t *testing.T, l *lockTest, first holder) {
		ctx, m := t.Context(), l.rival(t)
		second, third := l.kind.handle(l.session, l.name), l.kind.handle(l.session, l.name)
		require.NoError(t, first.take(ctx))
		require.NoError(t, second.take(ctx))
		exclusive := startBlocked(t, ctx, m.Lock)
		require.Equal(t, concurrency.ErrLocked, third.try(ctx))
		later := startBlocked(t, ctx, third.take)

		require.NoError(t, second.giveBack(ctx))
		etcdtest.RequireBlocked(t, exclusive, later)
		require.NoError(t, first.giveBack(ctx))
		require.NoError(t, promptly(t, exclusive))
		etcdtest.RequireBlocked(t, later)
		require.NoError(t, m.Unlock(ctx))
		require.NoError(t, promptly(t, later))
	})
}

func TestWait_UpstreamMutex(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		ctx := t.Context()
		s, err := upstream.NewSession(l.outside)
		require.NoError(t, err)
		theirs := upstream.NewMutex(s, l.name)

		require.NoError(t, h.take(ctx))
		require.Equal(t, upstream.ErrLocked, theirs.TryLock(ctx))
		call := startBlocked(t, ctx, theirs.Lock)
		require.NoError(t, h.giveBack(ctx))
		require.NoError(t, promptly(t, call))

		call = startBlocked(t, ctx, h.take)
		require.NoError(t, s.Close())
		require.NoError(t, promptly(t, call))
	})
}

// A foreign key counts as an exclusive holder, wherever it sorts among readers and permits.
func TestWait_ForeignKeys(t *testing.T) {
	t.Parallel()
	kinds := append(slices.Clone(tryKinds), lockKind{name: "ThreePermits", handle: permitOf(3)})
	eachLock(t, kinds, func(t *testing.T, l *lockTest, h holder) {
		ctx := t.Context()
		for _, suffix := range []string{"", "!", "0/0", "zz", "~q", "~s", "~~", "\xff", "é/694d81"} {
			key := l.name + "/" + suffix
			_, err := l.outside.Put(ctx, key, "")
			require.NoError(t, err)
			require.ErrorIs(t, h.try(ctx), concurrency.ErrLocked, "key %q", key)
			call := startBlocked(t, ctx, h.take)
			l.delete(t, key)
			require.NoError(t, promptly(t, call), "key %q", key)
			require.NoError(t, h.giveBack(ctx))
		}
	})
}

func TestWait_HeaderProvesOwnership(t *testing.T) {
	t.Parallel()
	eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
		ctx := t.Context()
		held := l.heldByOpponent(t)
		call := startBlocked(t, ctx, h.take)
		require.Nil(t, h.header())
		require.NoError(t, held.giveBack(ctx))
		require.NoError(t, call.Wait(t))
		resp, err := l.outside.Get(ctx, l.name+"/",
			append(clientv3.WithFirstCreate(), clientv3.WithRev(h.header().Revision))...)
		require.NoError(t, err)
		require.Equal(t, h.Key(), string(resp.Kvs[0].Key))
	})
}

func TestWait_ContextDone(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		l.heldByOpponent(t)
		ctx, cancel := context.WithCancel(t.Context())
		call := startBlocked(t, ctx, h.take)
		cancel()
		l.requireError(t, context.Canceled, promptly(t, call))
		l.requireWithdrawn(t)

		ctx, cancel = context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		l.requireError(t, context.DeadlineExceeded, promptly(t, startBlocked(t, ctx, h.take)))
		l.requireWithdrawn(t)
	})
}

func TestWait_UnresponsiveServer(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		l.heldByOpponent(t)
		ctx, cancel := context.WithCancel(t.Context())
		call := startBlocked(t, ctx, h.take)
		l.network.Stall(stallTime)
		cancel()
		l.requireError(t, context.Canceled, promptly(t, call))
		l.waitCleanedUp(t)
	})
}

func TestWait_BrokenWatch(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		held := l.heldByOpponent(t)
		broken := l.faults.BreakWatch(1, nil)
		call := startBlocked(t, t.Context(), h.take)
		l.faults.BrokenWatch(1, rpctypes.ErrNoLeader)
		l.faults.BrokenWatch(2, rpctypes.ErrCompacted)
		l.faults.Refuse(fault.Get, 2, codes.Unavailable, "etcdserver: no leader")
		l.faults.Refuse(fault.Txn, 2, codes.Unavailable, "etcdserver: no leader")
		broken.Open()
		l.watched(t, 4)
		etcdtest.RequireBlocked(t, call)
		require.NoError(t, held.giveBack(t.Context()))
		require.NoError(t, promptly(t, call))
	})
}

func TestWait_PermanentError(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		l.heldByOpponent(t)
		broken := l.faults.BreakWatch(1, nil)
		call := startBlocked(t, t.Context(), h.take)
		l.deny(fault.Get)
		l.deny(fault.Txn)
		broken.Open()
		l.requireError(t, rpctypes.ErrPermissionDenied, call.Wait(t))
		l.waitCleanedUp(t)
	})
}

func TestWait_KeyDeleted(t *testing.T) {
	t.Parallel()
	eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
		held := l.heldByOpponent(t)
		call := startBlocked(t, t.Context(), h.take)
		l.delete(t, string(etcdtest.Keys(t, l.outside, l.name+"/")[1].Key))
		require.Equal(t, concurrency.ErrSessionExpired, promptly(t, call))
		l.waitCleanedUp(t)
		require.True(t, l.isTrue(t, held.owns()))
	})
}

// The waiter's key is deleted in the same revision as the holder's.
func TestWait_QueueDeleted(t *testing.T) {
	t.Parallel()
	eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
		l.held(t)
		call := startBlocked(t, t.Context(), h.take)
		_, err := l.outside.Delete(t.Context(), l.name+"/", clientv3.WithPrefix())
		require.NoError(t, err)
		require.Equal(t, concurrency.ErrSessionExpired, promptly(t, call))
		l.waitCleanedUp(t)
	})
}

func TestWait_LeaseRevoked(t *testing.T) {
	t.Parallel()
	eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
		l.heldByOpponent(t)
		call := startBlocked(t, t.Context(), h.take)
		revoke(t, l.outside, l.session)
		require.Equal(t, concurrency.ErrSessionExpired, promptly(t, call))
		require.Error(t, l.session.Ctx().Err())
		require.ErrorIs(t, h.take(t.Context()), rpctypes.ErrLeaseNotFound)
	})
}

func TestWait_ClientClosed(t *testing.T) {
	t.Parallel()
	eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
		l.heldByOpponent(t)
		call := startBlocked(t, t.Context(), h.take)
		require.NoError(t, l.client.Close())
		require.Equal(t, context.Canceled, promptly(t, call))
		require.Equal(t, concurrency.ErrClientClosed, context.Cause(l.session.Ctx()))
		require.Equal(t, context.Canceled, h.take(t.Context()))
	})
}

func TestRelease_NotHeld(t *testing.T) {
	t.Parallel()
	eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
		ctx, want := t.Context(), concurrency.ErrLockReleased
		if l.kind.name == electionKind.name {
			want = nil
		}
		require.Equal(t, want, h.giveBack(ctx))
		require.NoError(t, h.take(ctx))
		require.Equal(t, want, l.kind.handle(l.session, l.name).giveBack(ctx))
		require.True(t, l.isTrue(t, h.owns()))
		require.NoError(t, h.giveBack(ctx))
		require.Equal(t, want, h.giveBack(ctx))
	})
}

func TestRelease_AfterLoss(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(*testing.T, *lockTest, holder){
		"KeyDeleted":    func(t *testing.T, l *lockTest, h holder) { l.delete(t, h.Key()) },
		"LeaseRevoked":  func(t *testing.T, l *lockTest, _ holder) { revoke(t, l.outside, l.session) },
		"SessionClosed": func(t *testing.T, l *lockTest, _ holder) { require.NoError(t, l.session.Close()) },
	} {
		t.Run(name, func(t *testing.T) {
			eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
				require.NoError(t, h.take(t.Context()))
				next := l.rival(t)
				call := startBlocked(t, t.Context(), next.Lock)
				lose(t, l, h)
				require.NoError(t, promptly(t, call))
				require.False(t, l.isTrue(t, h.owns()))
				l.releaseLost(t, h)
				require.Empty(t, l.sessionKeys(t))
				require.True(t, l.owns(t, next))
			})
		})
	}
}

func TestRelease_TransientErrors(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
		l.failTransiently()
		require.NoError(t, h.giveBack(t.Context()))
		require.Empty(t, l.sessionKeys(t))
	})
}

// releaseFailures are the ways to make a release fail. Each returns the context for it.
var releaseFailures = []struct {
	name    string
	prepare func(t *testing.T, l *lockTest) context.Context
	want    error
}{
	{"Canceled", func(*testing.T, *lockTest) context.Context { return cancelled() }, context.Canceled},
	{"Denied", func(t *testing.T, l *lockTest) context.Context {
		l.deny(fault.Txn)
		return t.Context()
	}, rpctypes.ErrPermissionDenied},
	{"UnresponsiveServer", func(t *testing.T, l *lockTest) context.Context {
		l.network.Stall(stallTime)
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		t.Cleanup(cancel)
		return ctx
	}, context.DeadlineExceeded},
}

func TestRelease_ContinuesAfterFailure(t *testing.T) {
	t.Parallel()
	for _, failure := range releaseFailures {
		t.Run(failure.name, func(t *testing.T) {
			eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
				require.NoError(t, h.take(t.Context()))
				held, ctx := h.Ctx(), failure.prepare(t, l)
				want := failure.want
				if l.ofLocks() {
					want = nil // there is nothing that its caller could do
				}
				require.Equal(t, want, within(t, time.Second, func() error { return h.giveBack(ctx) }))
				require.Equal(t, h.released, context.Cause(held))
				l.waitCleanedUp(t)
			})
		})
	}
}

func TestRelease_CanBeRetried(t *testing.T) {
	t.Parallel()
	eachLock(t, reentrantKinds, func(t *testing.T, l *lockTest, h holder) {
		for _, failure := range releaseFailures {
			require.NoError(t, h.take(t.Context()))
			require.Equal(t, failure.want, h.giveBack(failure.prepare(t, l)))
			requireNoKey(t, h, failure.name)
			require.NoError(t, h.giveBack(t.Context()), failure.name)
			require.Empty(t, l.sessionKeys(t), failure.name)
			etcdtest.Settle()
		}
	})
}

// The deletion may still arrive, so nobody may hold the lock by that ticket again.
func TestRelease_FailedTicketIsNotReused(t *testing.T) {
	t.Parallel()
	eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
		ctx := t.Context()
		require.NoError(t, h.take(ctx))
		rev, guard := h.Rev(), h.owns()
		l.deny(fault.Txn)
		cleanup := l.faults.Hold(fault.Txn, 2)
		require.Equal(t, rpctypes.ErrPermissionDenied, h.giveBack(ctx))
		requireClosed(t, cleanup.Reached(), "the cleanup")
		require.Error(t, h.Ctx().Err())
		require.True(t, l.isTrue(t, guard), "the key still exists")

		require.NoError(t, h.take(ctx))
		require.Greater(t, h.Rev(), rev)
		require.False(t, l.isTrue(t, guard))
		cleanup.Open()
		etcdtest.Settle()
		require.True(t, l.isTrue(t, h.owns()), "the late deletion spares the new ticket")
		require.NoError(t, h.Ctx().Err())
	})
}

func TestRelease_ClientClosed(t *testing.T) {
	t.Parallel()
	eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
		require.NoError(t, l.client.Close())
		require.Equal(t, context.Canceled, within(t, time.Second, func() error { return h.giveBack(t.Context()) }))
	})
}

func TestHandle_NilArguments(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		var nilCtx context.Context
		requireOurPanic(t, func() { h.take(nilCtx) })
		if h.try != nil {
			requireOurPanic(t, func() { h.try(nilCtx) })
		}
		requireOurPanic(t, func() { h.during(nilCtx, mustNotRun(t)) })
		requireOurPanic(t, func() { h.during(t.Context(), nil) })
		require.Zero(t, l.faults.KV())

		require.NoError(t, h.during(t.Context(), func(context.Context) error { return nil }))
		require.NoError(t, h.take(t.Context()))
		requireOurPanic(t, func() { h.giveBack(nilCtx) })
		err := h.giveBack(t.Context())
		require.Empty(t, l.sessionKeys(t), "a program that recovers can still release the lock")
		require.NoError(t, err)
	})
}

func TestHandle_WithoutSession(t *testing.T) {
	t.Parallel()
	for _, k := range reentrantKinds {
		t.Run(k.name, func(t *testing.T) {
			h := k.handle(&concurrency.Session{}, "name")
			requireNoKey(t, h)
			requireNoRev(t, h)
			require.Nil(t, h.header())
			requireOurPanic(t, func() { h.take(t.Context()) })
		})
	}
}

func TestHandle_ZeroValue(t *testing.T) {
	t.Parallel()
	var (
		mutex    concurrency.Mutex
		election concurrency.Election
		rw       concurrency.RWMutex
		permit   concurrency.Semaphore
		multi    concurrency.MultiMutex
	)
	ctx := t.Context()
	for _, take := range []func(context.Context) error{
		mutex.Lock, mutex.TryLock, rw.Lock, rw.RLock, permit.Acquire, multi.Lock,
	} {
		requireOurPanic(t, func() { take(ctx) })
	}
	for _, held := range []func() context.Context{mutex.Ctx, election.Ctx, rw.Ctx, permit.Ctx, multi.Ctx} {
		requireOurPanic(t, func() { held() })
	}
	require.Equal(t, concurrency.ErrLockReleased, mutex.Unlock(ctx))
	require.Equal(t, concurrency.ErrElectionNotLeader, election.Proclaim(ctx, "value"))
	require.NoError(t, election.Resign(ctx))
}

func TestHandle_KeyFormat(t *testing.T) {
	t.Parallel()
	eachLock(t, upstreamKinds, func(t *testing.T, l *lockTest, _ holder) {
		for _, name := range []string{"name", "", "ends/"} {
			h := l.kind.handle(l.session, name)
			require.NoError(t, h.take(t.Context()))
			key := fmt.Sprintf("%s/%x", name, l.session.Lease())
			require.Equal(t, key, h.Key())
			require.Equal(t, []string{key}, l.sessionKeys(t))
			require.NoError(t, h.giveBack(t.Context()))
		}
	})
}
