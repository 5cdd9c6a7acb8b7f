package api_test

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// panicOf is the error that call panics with.
func panicOf(tb testing.TB, call func()) (err error) {
	tb.Helper()
	defer func() {
		tb.Helper()
		var ok bool
		err, ok = recover().(error)
		require.True(tb, ok, "it must panic, with an error")
		require.Regexp(tb, `^concurrency: `, err.Error())
	}()
	call()
	return nil
}

func TestLocker_ExcludesOtherSessions(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		ctx := t.Context()
		lock := concurrency.NewLocker(l.session, l.name)
		held := l.held(t)
		call := etcdtest.Go(func() error { lock.Lock(); return nil })
		l.waitKeys(t, 2)
		etcdtest.RequireBlocked(t, call)
		require.NoError(t, held.Unlock(ctx))
		require.NoError(t, call.Wait(t))
		require.Equal(t, concurrency.ErrLocked, held.TryLock(ctx))
		lock.Unlock()
		require.NoError(t, held.TryLock(ctx))
	})
}

func TestLocker_ExcludesSiblings(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		one, two := concurrency.NewLocker(l.session, l.name), concurrency.NewLocker(l.session, l.name)
		one.Lock()
		require.Panics(t, two.Unlock, "it is not locked")
		second := etcdtest.Go(func() error { two.Lock(); return nil })
		etcdtest.RequireBlocked(t, second)
		one.Unlock()
		require.NoError(t, second.Wait(t))
		two.Unlock()
		l.waitKeys(t, 0)
	})
}

func TestLocker_SessionExpired(t *testing.T) {
	t.Parallel()
	l := newLockTest(t)
	lock := concurrency.NewLocker(l.session, l.name)
	l.held(t)
	call := etcdtest.Go(func() error { return panicOf(t, lock.Lock) })
	l.waitKeys(t, 2)
	require.NoError(t, l.session.Close())
	require.ErrorIs(t, call.Wait(t), concurrency.ErrSessionExpired)
	require.Error(t, panicOf(t, lock.Lock), "and does not block")
}

func TestLocker_ClientClosed(t *testing.T) {
	t.Parallel()
	l := newLockTest(t)
	revokedAtEnd(t, l.outside, l.session.Lease())
	lock := concurrency.NewLocker(l.session, l.name)
	lock.Lock()
	l.client.Close()
	require.ErrorIs(t, panicOf(t, lock.Unlock), context.Canceled)
	require.ErrorIs(t, panicOf(t, lock.Lock), context.Canceled)
}

func TestLocker_UnlockOfUnlocked(t *testing.T) {
	t.Parallel()
	l := newLockTest(t)
	lock := concurrency.NewLocker(l.session, l.name)
	require.ErrorIs(t, panicOf(t, lock.Unlock), concurrency.ErrLockReleased)
	lockAndUnlock(lock)
	require.ErrorIs(t, panicOf(t, lock.Unlock), concurrency.ErrLockReleased)
	lock.Lock()
}

func TestLocker_FailedUnlock(t *testing.T) {
	t.Parallel()
	l := newLockTest(t)
	lock := concurrency.NewLocker(l.session, l.name)
	lock.Lock()
	l.deny(fault.Txn)
	require.Error(t, panicOf(t, lock.Unlock))
	lockAndUnlock(lock)
	l.waitKeys(t, 0)
}

func TestLocker_UnlockAfterLoss(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		lock := concurrency.NewLocker(l.session, l.name)
		lock.Lock()
		revoke(t, l.outside, l.session)
		requireClosed(t, l.session.Done(), "the session")
		lock.Unlock()
	})
}

func TestLocker_ZeroSession(t *testing.T) {
	t.Parallel()
	lock := concurrency.NewLocker(&concurrency.Session{}, "name")
	requireOurPanic(t, lock.Lock)
	requireOurPanic(t, lock.Lock) // and does not block
	requireOurPanic(t, lock.Unlock)
}

func lockAndUnlock(lock sync.Locker) {
	lock.Lock()
	defer lock.Unlock()
}
