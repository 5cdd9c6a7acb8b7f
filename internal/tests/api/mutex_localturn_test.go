package api_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// runPassingOn runs a test with a LocalMutex that is locked, and that may be passed on for a second.
func runPassingOn(t *testing.T, trace *concurrency.Trace, test func(t *testing.T, l *lockTest, m *concurrency.LocalMutex)) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, l := b.T(), lockTestIn(b, prefix(t), concurrency.WithTrace(trace))
		l.network.SetRoundTrip(virtual.RoundTrip{Min: 50 * time.Millisecond, Max: 50 * time.Millisecond})
		m := concurrency.NewLocalMutex(l.session, l.name)
		require.NoError(t, errors.Join(m.Lock(t.Context()), m.Unlock(t.Context()), m.Lock(t.Context())))
		test(t, l, m)
	})
}

// An orphaned session doesn't notice the end of its lease.
func TestLocalMutex_IsNotPassedOnSoonAfterOrphan(t *testing.T) {
	runPassingOn(t, nil, func(t *testing.T, l *lockTest, m *concurrency.LocalMutex) {
		next := startBlocked(t, t.Context(), m.Lock)
		l.session.Orphan()
		revoke(t, l.outside, l.session)
		require.NoError(t, m.Unlock(t.Context()))
		requireExpired(t, next.Wait(t))
	})
}

// Programs that were written for upstream take Header().Revision for their token.
func TestLocalMutex_HeaderIsPassedOnWithTheLock(t *testing.T) {
	clientkind.NeedsSharing(t, "the ticket of a LocalMutex")
	runPassingOn(t, nil, func(t *testing.T, l *lockTest, m *concurrency.LocalMutex) {
		token, other := m.Header().Revision, concurrency.NewLocalMutex(l.session, l.name)
		next := startBlocked(t, t.Context(), other.Lock)
		require.NoError(t, m.Unlock(t.Context()))
		require.NoError(t, next.Wait(t))
		require.Equal(t, token, other.Header().GetRevision())
	})
}

func TestLocalMutex_IsReleasedIfTheNextHoldersHookPanics(t *testing.T) {
	var panics atomic.Bool
	trace := &concurrency.Trace{Acquired: func(concurrency.LineEvent) {
		if panics.Load() {
			panic(errWork)
		}
	}}
	runPassingOn(t, trace, func(t *testing.T, l *lockTest, m *concurrency.LocalMutex) {
		next := startBlocked(t, t.Context(), func(ctx context.Context) error {
			assert.Panics(t, func() { _ = m.Lock(ctx) })
			return nil
		})
		panics.Store(true)
		require.NoError(t, m.Unlock(t.Context()))
		require.NoError(t, next.Wait(t))
		require.NoError(t, l.rival(t).TryLock(t.Context()))
	})
}

// A hookedContext calls a function whenever it is asked for its channel, as by a call that begins to wait.
type hookedContext struct {
	context.Context
	onWait func()
}

func (c hookedContext) Done() <-chan struct{} {
	c.onWait()
	return c.Context.Done()
}

// The waiter notices either its turn or the end of its context first, at random, so the test has many rounds.
func TestLocalMutex_WaiterGivesUpJustAtItsTurn(t *testing.T) {
	runPassingOn(t, nil, func(t *testing.T, l *lockTest, m *concurrency.LocalMutex) {
		for round := range 64 {
			if tooLateToPassOn := round%2 == 0; tooLateToPassOn {
				time.Sleep(2 * time.Second)
			}
			ctx, cancel := context.WithCancel(t.Context())
			err := m.Lock(hookedContext{ctx, sync.OnceFunc(func() {
				require.NoError(t, m.Unlock(t.Context()))
				cancel()
			})})
			if err == nil {
				require.NoError(t, m.Unlock(t.Context()))
			}

			require.Empty(t, l.sessionKeys(t))
			require.NoError(t, m.TryLock(t.Context()))
		}
	})
}

// Any goroutine may unlock a shared handle, even before the one that has got the lock wakes up.
func TestLocalMutex_DoKnowsThatItsTurnIsOverBeforeItsWork(t *testing.T) {
	clientkind.NeedsSharing(t, "the ticket of a LocalMutex")
	runPassingOn(t, nil, func(t *testing.T, _ *lockTest, m *concurrency.LocalMutex) {
		ctx := hookedContext{t.Context(), sync.OnceFunc(func() {
			next := startBlocked(t, t.Context(), m.Lock)
			require.NoError(t, errors.Join(m.Unlock(t.Context()), m.Unlock(t.Context())))
			require.NoError(t, next.Wait(t))
		})}
		require.ErrorIs(t, m.Do(ctx, func(ctx context.Context) error {
			assert.Error(t, ctx.Err(), "the work runs beside the next holder")
			return nil
		}), concurrency.ErrLockReleased)
		require.NoError(t, m.Ctx().Err(), "the next holder keeps the lock")
	})
}

// The session that has acquired the lock in etcd shares the lease, and lives on.
func TestLocalMutex_CtxEndsWithTheSessionOfItsHolder(t *testing.T) {
	runPassingOn(t, nil, func(t *testing.T, l *lockTest, m *concurrency.LocalMutex) {
		second := session(t, l.client, concurrency.WithLease(l.session.Lease()))
		theirs := concurrency.NewLocalMutex(second, l.name)
		next := startBlocked(t, t.Context(), theirs.Lock)
		require.NoError(t, m.Unlock(t.Context()))
		require.NoError(t, next.Wait(t))
		owned := theirs.Ctx()

		var atRevocation error
		l.faults.Before(fault.Revoke, 1, func() { atRevocation = owned.Err() })
		require.NoError(t, second.Close())
		require.Error(t, atRevocation, "a rival can get the lock before its holder is told")
	})
}
