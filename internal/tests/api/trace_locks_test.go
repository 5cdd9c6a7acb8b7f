package api_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestTrace_EveryGoroutineOfALocalMutex(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.network.SetRoundTrip(virtual.RoundTrip{Min: 20 * time.Millisecond, Max: 20 * time.Millisecond})
		r := &record{}
		s := session(t, l.client, r.option())
		m := concurrency.NewLocalMutex(s, l.name)
		var requests sync.WaitGroup
		for range 10 {
			requests.Go(func() {
				assert.NoError(t, m.Do(t.Context(), func(context.Context) error { etcdtest.Settle(); return nil }))
			})
		}
		etcdtest.Settle()
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Equal(t, context.DeadlineExceeded, m.Lock(short))
		require.Equal(t, concurrency.ErrLocked, m.TryLock(t.Context()))
		requests.Wait()
		require.Len(t, r.of("Requested"), 12)
		require.Len(t, r.of("Waiting"), 10)
		require.Len(t, r.of("GaveUp"), 2)
		require.Equal(t, time.Second, r.of("GaveUp")[0].line.Waited)
		require.LessOrEqual(t, len(r.of("Joined")), clientkind.Pick(9, 10), "the lock was passed on if it may be")
		require.Len(t, r.of("Acquired"), 10)
		require.Greater(t, r.of("Acquired")[9].line.Waited, 2*time.Second)
		for i, e := range r.of("Acquired") {
			require.Equal(t, e.line.ID, r.of("Released")[i].line.ID)
		}
	})
}

func TestTrace_LockThatIsLeftToExpire(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		r := &record{}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		s := session(t, l.client, r.option(), concurrency.WithTTL(5), concurrency.WithContext(ctx))
		require.NoError(t, concurrency.NewMutex(s, l.name).Lock(ctx))

		cause := r.one(t, "Lost").line.Err
		require.ErrorIs(t, cause, context.DeadlineExceeded)
		require.ErrorIs(t, cause, context.Canceled, "so it is no error for the log, the spans and the alerts")
	})
}

func TestTrace_HoldsOfAnOrphanedSession(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		r := &record{}
		s := session(t, l.client, r.option(), concurrency.WithTTL(5))
		dropped, released := concurrency.NewElection(s, "dropped"), concurrency.NewMutex(s, "released")
		require.NoError(t, dropped.Campaign(t.Context(), ""))
		require.NoError(t, released.Lock(t.Context()))
		s.Orphan()
		require.NoError(t, released.Unlock(t.Context()))
		require.True(t, r.one(t, "Lost").line.Election)
		require.NoError(t, dropped.Resign(t.Context()))
		require.NoError(t, s.Close())
		require.Equal(t, []string{
			"Opened", "Requested", "Joined", "Acquired", "Requested", "Joined", "Acquired", "Ended", "Released", "Lost",
		}, r.names())
	})
}

func TestTrace_RevokedLeaseThatTheReleaseFinds(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		r := &record{}
		s := session(t, l.client, r.option())
		m := concurrency.NewMutex(s, l.name)
		require.NoError(t, m.Lock(t.Context()))
		revoke(t, l.outside, s)
		require.NoError(t, m.Unlock(t.Context()))
		require.Equal(t, concurrency.ErrLeaseGone, r.one(t, "Lost").line.Err)
	})
}

func TestTrace_SlowCleanup(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		r := &record{}
		m := concurrency.NewMutex(session(t, l.client, r.option()), l.name)
		require.NoError(t, m.Lock(t.Context()))
		l.network.Stall(10 * time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Equal(t, context.DeadlineExceeded, m.Unlock(ctx))
		require.Equal(t, concurrency.ErrNoAnswer, r.one(t, "LeftBehind").line.Err)
		r.one(t, "CleanedUp")
	})
}

func TestTrace_PanicInAcquiredFreesTheLockForOtherGoroutines(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		var panics atomic.Bool
		trace := concurrency.WithTrace(&concurrency.Trace{Acquired: func(concurrency.LineEvent) {
			if panics.Swap(false) {
				panic("in a hook")
			}
		}})
		locks, local := openLocks(t, s.client, trace), concurrency.NewLocalMutex(session(t, s.client, trace), "lock")

		for kind, do := range map[string]func() error{
			"Locks":      func() error { return locks.Do(t.Context(), "lock", noWork) },
			"LocalMutex": func() error { return local.Do(t.Context(), context.Cause) },
		} {
			panics.Store(true)
			requireOurPanic(t, func() { _ = do() })
			require.Empty(t, etcdtest.Keys(t, s.outside, "lock/"), kind)
			require.NoError(t, within(t, time.Second, do), kind)
		}
	})
}
