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
)

func TestMutex_UnlockWithdrawsAWaitingLock(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(*testing.T, *lockTest){
		"new handle": func(*testing.T, *lockTest) {},
		"after a loss": func(t *testing.T, l *lockTest) {
			require.NoError(t, l.mutex.Lock(t.Context()))
			l.delete(t, l.mutex.Key())
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtualLockTest(t, func(t *testing.T, l *lockTest) {
				prepare(t, l)
				l.held(t)
				waiting := startBlocked(t, t.Context(), l.mutex.Lock)

				require.NoError(t, l.mutex.Unlock(t.Context()))
				require.Empty(t, l.sessionKeys(t))
				require.Equal(t, concurrency.ErrSessionExpired, promptly(t, waiting))
				require.Equal(t, concurrency.ErrLockReleased, l.mutex.Unlock(t.Context()))
			})
		})
	}
}

func TestMutex_UnlockWithdrawsALockThatWaitsOutAnOutage(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.held(t)
		waiting := startBlocked(t, t.Context(), l.mutex.Lock)
		l.network.Stall(time.Hour)
		time.Sleep(2 * l.session.TTL())

		require.NoError(t, within(t, time.Second, func() error { return l.mutex.Unlock(t.Context()) }))
		require.Equal(t, concurrency.ErrSessionExpired, promptly(t, waiting))
	})
}

func TestMutex_UnlockWithdrawsNoOtherCall(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		rival, twin := l.held(t), l.handle()
		withdrawn, other := startBlocked(t, t.Context(), l.mutex.Lock), startBlocked(t, t.Context(), twin.Lock)
		do := etcdtest.Go(func() error { return l.mutex.Do(t.Context(), context.Cause) })
		etcdtest.Settle()

		require.NoError(t, l.mutex.Unlock(t.Context()))
		require.Equal(t, concurrency.ErrSessionExpired, promptly(t, withdrawn))
		require.NoError(t, rival.Unlock(t.Context()))
		require.NoError(t, other.Wait(t))
		require.NoError(t, do.Wait(t))
	})
}

// The first goroutine to wake up unlocks at once, while the others are about to succeed.
func TestMutex_UnlockOfAHolderWithdrawsNobody(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		rival := concurrency.NewMutex(session(t, l.outside), l.name)
		for range 25 {
			require.NoError(t, rival.Lock(t.Context()))
			var all sync.WaitGroup
			var unlocked atomic.Bool
			for range 4 {
				all.Go(func() {
					assert.NoError(t, l.mutex.Lock(t.Context()))
					if first := !unlocked.Swap(true); first { // a later Unlock may find the lock released, and so withdraw
						assert.NoError(t, l.mutex.Unlock(t.Context()))
					}
				})
			}
			time.Sleep(time.Second)
			require.NoError(t, rival.Unlock(t.Context()))
			all.Wait()
			_ = l.mutex.Unlock(t.Context()) // the others may have acquired the lock again
		}
	})
}

func TestMutex_UnlockWithdrawsALockBehindAResumedWriter(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.name = prefix(t) // all servers in virtual time grant the same lease IDs
		writer := l.rw()
		require.NoError(t, writer.Lock(t.Context()))
		key, rev := writer.Key(), writer.Rev()
		l.session.Orphan()

		m := concurrency.ResumeMutex(session(t, l.outside, concurrency.WithLease(l.session.Lease())), l.name, key, rev)
		waiter := startBlocked(t, t.Context(), m.Lock)
		time.Sleep(time.Second)
		require.NoError(t, m.Unlock(t.Context()))
		require.ErrorIs(t, waiter.Wait(t), concurrency.ErrSessionExpired)
	})
}
