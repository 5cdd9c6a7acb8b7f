package api_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// A handler has a session that it closes after its context has been canceled, so that the lease is not revoked.
type handler struct {
	*lockTest
	holder
	ctx    context.Context
	cancel context.CancelFunc
	close  func() error
}

func eachHandler(t *testing.T, test func(t *testing.T, h handler)) {
	t.Parallel()
	for name, withContext := range map[string]bool{"WithContext": true, "CloseContext": false} {
		t.Run(name, func(t *testing.T) {
			eachLock(t, handleKinds, func(t *testing.T, l *lockTest, _ holder) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				l.network.SetRoundTrip(virtual.RoundTrip{Min: 10 * time.Millisecond, Max: 10 * time.Millisecond})
				h := handler{lockTest: l, ctx: ctx, cancel: cancel, close: func() error { return l.session.CloseContext(ctx) }}
				if withContext {
					l.session = session(t, l.client, concurrency.WithContext(ctx))
					h.close = l.session.Close
				}
				h.holder = l.kind.handle(l.session, l.name)
				test(t, h)
			})
		})
	}
}

// requireNoKeyAfterExit closes the session, and then the client as a process does that exits.
func (h handler) requireNoKeyAfterExit(t *testing.T) {
	t.Helper()
	require.Equal(t, context.Canceled, within(t, 100*time.Millisecond, h.close))
	h.client.Close()
	require.Empty(t, etcdtest.Keys(t, h.outside, h.name))
}

func TestDeferredClose_FinishesARelease(t *testing.T) {
	eachHandler(t, func(t *testing.T, h handler) {
		require.NoError(t, h.take(h.ctx))
		h.cancel()
		require.ErrorIs(t, h.giveBack(h.ctx), context.Canceled)
		h.requireNoKeyAfterExit(t)
	})
}

func TestDeferredClose_FinishesACallThatGivesUp(t *testing.T) {
	eachHandler(t, func(t *testing.T, h handler) {
		join := h.faults.HoldAnswer(fault.Txn, 1)
		call := etcdtest.Go(func() error { return h.take(h.ctx) })
		requireClosed(t, join.Reached(), "the join")
		h.cancel()
		h.requireNoKeyAfterExit(t)
		require.ErrorIs(t, call.Wait(t), context.Canceled)
	})
}

func TestDeferredClose_LeavesAReleaseToOutlastAnOutage(t *testing.T) {
	eachHandler(t, func(t *testing.T, h handler) {
		require.NoError(t, h.take(h.ctx))
		outage := h.faults.HoldAll(fault.Txn)
		h.cancel()
		require.ErrorIs(t, h.giveBack(h.ctx), context.Canceled)
		require.Equal(t, context.Canceled, within(t, 600*time.Millisecond, h.close))
		time.Sleep(stallTime)
		outage.Open()
		time.Sleep(time.Second)
		require.Empty(t, etcdtest.Keys(t, h.outside, h.name))
	})
}

func TestDeferredClose_TakesAWaiterOutOfTheQueue(t *testing.T) {
	eachHandler(t, func(t *testing.T, h handler) {
		h.held(t)
		call := startBlocked(t, t.Context(), h.take)
		h.cancel()
		require.Equal(t, context.Canceled, within(t, 100*time.Millisecond, h.close))
		require.ErrorIs(t, call.Wait(t), concurrency.ErrSessionExpired)
		require.Empty(t, h.sessionKeys(t))
	})
}

func TestDeferredClose_LeavesACleanupToOutlastAnOutage(t *testing.T) {
	eachHandler(t, func(t *testing.T, h handler) {
		join := h.faults.HoldAnswer(fault.Txn, 1)
		call := etcdtest.Go(func() error { return h.take(h.ctx) })
		requireClosed(t, join.Reached(), "the join")
		h.network.Stall(stallTime)
		h.cancel()
		require.ErrorIs(t, call.Wait(t), context.Canceled)
		require.Equal(t, context.Canceled, within(t, 600*time.Millisecond, h.close))
		time.Sleep(stallTime)
		require.Empty(t, etcdtest.Keys(t, h.outside, h.name))
	})
}

// delayNextRequest makes a request that is sent now reach the server after three seconds.
func (h handler) delayNextRequest() {
	quick := virtual.RoundTrip{Min: 10 * time.Millisecond, Max: 10 * time.Millisecond}
	h.network.SetRoundTrip(virtual.RoundTrip{Min: 6 * time.Second, Max: 6 * time.Second})
	time.AfterFunc(time.Millisecond, func() { h.network.SetRoundTrip(quick) })
}

// lateJoin has a call give up on a join that reaches the server two seconds after Close.
func (h handler) lateJoin(t *testing.T) {
	t.Helper()
	h.delayNextRequest()
	time.AfterFunc(time.Second, h.cancel)
	require.ErrorIs(t, h.take(h.ctx), context.Canceled)
	require.Equal(t, context.Canceled, within(t, 100*time.Millisecond, h.close))
}

func TestDeferredClose_FindsALateJoin(t *testing.T) {
	eachHandler(t, func(t *testing.T, h handler) {
		h.lateJoin(t)
		time.Sleep(2100 * time.Millisecond)
		require.NotEmpty(t, etcdtest.Keys(t, h.outside, h.name), "the join has arrived")
		time.Sleep(3 * time.Second)
		require.Empty(t, etcdtest.Keys(t, h.outside, h.name))
	})
}

func TestDeferredClose_FindsTheSecondOfTwoLateJoins(t *testing.T) {
	eachHandler(t, func(t *testing.T, h handler) {
		h.network.SetRoundTrip(virtual.RoundTrip{Min: 1200 * time.Millisecond, Max: 1200 * time.Millisecond})
		time.AfterFunc(700*time.Millisecond, func() {
			h.network.SetRoundTrip(virtual.RoundTrip{Min: time.Millisecond, Max: time.Millisecond})
			h.cancel()
		})
		brief, cancel := context.WithTimeout(h.ctx, 150*time.Millisecond)
		defer cancel()
		require.ErrorIs(t, h.take(brief), context.DeadlineExceeded)
		require.ErrorIs(t, h.take(h.ctx), context.Canceled)
		require.Equal(t, context.Canceled, h.close())
		time.Sleep(5 * time.Second)
		require.Empty(t, etcdtest.Keys(t, h.outside, h.name))
	})
}

func TestDeferredClose_FindsALateJoinAfterASuccessfulRetry(t *testing.T) {
	eachHandler(t, func(t *testing.T, h handler) {
		h.delayNextRequest()
		brief, cancel := context.WithTimeout(h.ctx, time.Second)
		defer cancel()
		require.ErrorIs(t, h.take(brief), context.DeadlineExceeded)
		require.NoError(t, h.take(h.ctx))
		time.Sleep(400 * time.Millisecond) // the sweeper finds this ticket
		require.NoError(t, h.giveBack(h.ctx))
		h.cancel()
		require.Equal(t, context.Canceled, h.close())
		time.Sleep(6 * time.Second)
		require.Empty(t, etcdtest.Keys(t, h.outside, h.name))
	})
}

func TestDeferredClose_FindsALateJoinOfASessionThatHeldTheLock(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, h := b.T(), handler{lockTest: lockTestIn(b, "lock")}
		require.NoError(t, h.mutex.Lock(t.Context()))
		h.delayNextRequest()
		brief, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, h.handle().Lock(brief), context.DeadlineExceeded)
		require.NoError(t, h.mutex.Unlock(t.Context()))
		require.Equal(t, context.Canceled, h.session.CloseContext(cancelled()))
		time.Sleep(6 * time.Second)
		require.Empty(t, etcdtest.Keys(t, h.outside, h.name))
	})
}

func TestDeferredClose_SendsNothingAfterATTL(t *testing.T) {
	testsize.Large(t)
	eachHandler(t, func(t *testing.T, h handler) {
		require.NoError(t, h.take(h.ctx))
		outage := h.faults.HoldAll(fault.Txn)
		defer outage.Open()
		h.cancel()
		require.ErrorIs(t, h.giveBack(h.ctx), context.Canceled)
		require.Equal(t, context.Canceled, h.close())
		time.Sleep(h.session.TTL() + time.Second)
		h.faults.Reset()
		time.Sleep(time.Hour)
		require.Zero(t, h.faults.Count(fault.Txn))
	})
}

// Reads of closed sessions share no requests, so many of them would keep a slow server overloaded.
func TestDeferredClose_StopsLookingOnceTheJoinHasArrived(t *testing.T) {
	testsize.Large(t)
	eachHandler(t, func(t *testing.T, h handler) {
		join := h.faults.HoldAnswer(fault.Txn, 1)
		call := etcdtest.Go(func() error { return h.take(h.ctx) })
		requireClosed(t, join.Reached(), "the join")
		h.cancel()
		require.ErrorIs(t, call.Wait(t), context.Canceled)
		require.Equal(t, context.Canceled, h.close())
		h.faults.Reset()
		time.Sleep(time.Hour)

		// If calls share nothing, the read that finds a key with a suffix doesn't show which call's join has arrived.
		reads := 0
		if slices.ContainsFunc(guardedKinds, func(k lockKind) bool { return k.name == h.kind.name }) {
			reads = clientkind.Pick(0, 4)
		}
		require.Equal(t, reads, h.faults.Count(fault.Get)+h.faults.Count(fault.Txn))
	})
}

func TestDeferredClose_LooksFourTimesForAJoinThatNeverArrives(t *testing.T) {
	testsize.Large(t)
	eachHandler(t, func(t *testing.T, h handler) {
		h.faults.Hold(fault.Txn, 1)
		time.AfterFunc(time.Second, h.cancel)
		require.ErrorIs(t, h.take(h.ctx), context.Canceled)
		require.Equal(t, context.Canceled, h.close())
		h.faults.Reset()
		time.Sleep(time.Hour)
		require.Equal(t, 4, h.faults.Count(fault.Get)+h.faults.Count(fault.Txn))
	})
}
