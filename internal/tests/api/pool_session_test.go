package api_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestLocks_LostSession(t *testing.T) {
	r := &record{}
	runService(t, func(t *testing.T, s *service) {
		here, there := mustAcquire(t, s.Locks, "here"), mustAcquire(t, openLocks(t, s.outside), "there")
		behindHere, behindThere := s.start("here"), s.start("there")
		revoke(t, s.outside, s.current())
		require.ErrorIs(t, cause(t, here.Ctx()), concurrency.ErrSessionExpired)
		s.Sleep(time.Minute)
		etcdtest.RequireBlocked(t, behindHere, behindThere)
		for range 2 {
			require.ErrorIs(t, here.Release(t.Context()), concurrency.ErrLockLost)
		}
		require.NoError(t, there.Release(t.Context()))
		require.NoError(t, behindHere.Wait(t))
		require.NoError(t, behindThere.Wait(t))
		require.Len(t, r.of("Acquired"), 3)
		require.Greater(t, r.of("Acquired")[2].line.Waited, time.Minute)
		require.Len(t, r.of("Released"), 2)
		require.Len(t, r.of("Lost"), 1)
		require.Len(t, r.of("Ended"), 1)
		require.Empty(t, r.of("GaveUp"))
	}, r.option())
}

func TestLocks_LostLeaseIsRevokedAfterItsHolders(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		held := mustAcquire(t, s.Locks, "lock")
		lease := clientv3.LeaseID(etcdtest.Keys(t, s.outside, "lock/")[0].Lease)
		s.network.Stall(11 * time.Second)
		require.Equal(t, concurrency.ErrDeadline, cause(t, held.Ctx()))
		require.NoError(t, s.Do(t.Context(), "other", noWork))
		s.Sleep(5 * time.Second)
		require.True(t, lives(t, s.outside, lease))
		require.ErrorIs(t, held.Release(t.Context()), concurrency.ErrDeadline)
		etcdtest.Settle()
		require.False(t, lives(t, s.outside, lease))
	}, concurrency.WithSafetyMargin(50*time.Second))
}

func TestLocks_Outage(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		require.ErrorIs(t, s.Health(), concurrency.ErrUnavailable)
		etcdtest.Settle()
		require.NoError(t, s.Health())
		s.Server().Stop()
		for range 2 { // with a session, and without
			first := s.start("lock", concurrency.MaxWait(2*time.Second))
			try := s.start("lock", concurrency.MaxWait(0))
			requireNotAcquired(t, s.Do(t.Context(), "lock", noWork, concurrency.MaxWait(2*time.Second)), concurrency.ErrUnavailable)
			requireNotAcquired(t, try.Wait(t), concurrency.ErrUnavailable)
			requireNotAcquired(t, first.Wait(t), concurrency.ErrUnavailable)
			s.Sleep(10 * time.Minute)
			require.ErrorIs(t, s.Health(), concurrency.ErrUnavailable)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		requireNotAcquired(t, s.Do(ctx, "lock", noWork), context.DeadlineExceeded, concurrency.ErrUnavailable)
		require.NoError(t, s.Server().Start())
		s.Sleep(5 * time.Second)
		require.NoError(t, s.Health())
	})
}

func TestLocks_Close(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		held, lease := mustAcquire(t, s.Locks, "here"), s.current().Lease()
		mustAcquire(t, openLocks(t, s.outside), "there")
		waiters := []*etcdtest.Call{s.start("here"), s.start("there")}
		closing := startBlocked(t, t.Context(), s.Close)
		for _, waiter := range waiters {
			requireNotAcquired(t, waiter.Wait(t), concurrency.ErrClosed)
		}
		requireNotAcquired(t, s.Do(t.Context(), "new", noWork), concurrency.ErrClosed)
		require.Equal(t, concurrency.ErrClosed, cause(t, held.Ctx()))
		s.Sleep(5 * time.Minute)
		require.NoError(t, held.Release(t.Context()), "the lease is renewed until then")
		require.NoError(t, closing.Wait(t))
		require.False(t, lives(t, s.outside, lease))
		require.NoError(t, s.Close(t.Context()))
	})
}

func TestLocks_CloseWithCanceledContext(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		lease := s.current().Lease()
		require.NoError(t, s.Close(ctx))
		require.False(t, lives(t, s.outside, lease))

		stuck := openLocks(t, s.client, concurrency.WithTTL(10))
		held := mustAcquire(t, stuck, "lock")
		require.Equal(t, context.Canceled, stuck.Close(ctx))
		s.Sleep(time.Minute)
		require.NoError(t, held.Release(t.Context()))
		require.NoError(t, stuck.Close(t.Context()))
	})
}

// A restart extends the lost lease, which a holder of another name keeps from being revoked.
func TestLocks_WaiterDeletesItsKeyOnALostSession(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		mustAcquire(t, s.Locks, "unrelated")
		held := mustAcquire(t, openLocks(t, s.outside, concurrency.WithTTL(600)), "lock")
		waiter := s.start("lock")
		s.Server().Stop()
		s.Sleep(70 * time.Second)
		require.NoError(t, s.Server().Start())
		s.Sleep(10 * time.Second)
		require.NoError(t, held.Release(t.Context()))
		require.NoError(t, promptly(t, waiter))
	})
}

func TestLocks_WaiterOfAnOrphanedSessionGetsANewOne(t *testing.T) {
	t.Parallel()
	eachLock(t, locksKinds, func(t *testing.T, l *lockTest, h holder) {
		rival := l.held(t)
		waiter := startBlocked(t, t.Context(), h.take)
		l.session.Orphan()
		require.NoError(t, rival.Unlock(t.Context()))
		require.NoError(t, waiter.Wait(t))
		require.NoError(t, h.Ctx().Err())
		require.True(t, l.isTrue(t, h.owns()))
	})
}

func TestLocks_CloseCancelsTheReadersThatAreLeft(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		var readers []*concurrency.Held
		for range 4 {
			readers = append(readers, mustAcquire(t, s.Locks, "lock", concurrency.Shared()))
		}
		require.NoError(t, errors.Join(readers[0].Release(t.Context()), readers[3].Release(t.Context())))

		require.Equal(t, context.Canceled, s.Close(cancelled()))
		for _, left := range readers[1:3] {
			require.ErrorIs(t, context.Cause(left.Ctx()), concurrency.ErrClosed)
		}
	})
}

// A slow hook keeps the call between getting the lock and starting its work.
func TestLocks_CloseCancelsWorkThatIsAboutToBegin(t *testing.T) {
	slow := &concurrency.Trace{Joined: func(concurrency.LineEvent) { time.Sleep(500 * time.Millisecond) }}
	runService(t, func(t *testing.T, s *service) {
		startBlocked(t, t.Context(), func(ctx context.Context) error {
			return s.Do(ctx, "lock", func(ctx context.Context, _ *concurrency.Held) error {
				<-ctx.Done()
				return nil
			})
		})
		require.NoError(t, within(t, time.Second, func() error { return s.Close(context.Background()) }))
	}, concurrency.WithTrace(slow))
}

func TestLocks_LendsNoSessionAfterClose(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		require.NoError(t, s.Close(t.Context()))
		_, err := s.Session(t.Context())
		require.ErrorIs(t, err, concurrency.ErrClosed)
	})
}

// slowToCheck is a context that holds up Session after it has found the Locks open, and before it picks a session.
type slowToCheck struct {
	context.Context
	meanwhile func()
}

func (ctx slowToCheck) Err() error {
	ctx.meanwhile()
	return ctx.Context.Err()
}

// The session is still alive, but Close has stopped counting its users. One more can make that count panic.
func TestLocks_LendsNoSessionThatCloseIsAboutToRevoke(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		held := mustAcquire(t, s.Locks, "lock")
		_, err := s.Session(slowToCheck{t.Context(), sync.OnceFunc(func() {
			require.Equal(t, context.Canceled, s.Close(cancelled()))
			require.NoError(t, held.Release(t.Context()))
		})})
		require.ErrorIs(t, err, concurrency.ErrClosed)
		require.NoError(t, s.Close(t.Context()))
	})
}

// slowToAsk is a context that holds up a call after it has found the Locks open, and before it begins to wait.
type slowToAsk struct {
	context.Context
	meanwhile func()
}

func (ctx slowToAsk) Deadline() (time.Time, bool) {
	ctx.meanwhile()
	return ctx.Context.Deadline()
}

func TestLocks_CloseFailsACallThatIsAboutToWait(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		mustAcquire(t, s.Locks, "lock")
		ctx := slowToAsk{t.Context(), sync.OnceFunc(func() { _ = s.Close(cancelled()) })}
		requireNotAcquired(t, promptly(t, etcdtest.Go(func() error { return s.Do(ctx, "lock", noWork) })), concurrency.ErrClosed)
	})
}

// The session ends at once, so the Locks pauses before it opens the next. That pause ends in the middle of the client's Close.
// If the client has a Config.Context, the Locks is told only at the end of that Close.
func TestLocks_ClosedClientFailsACallThatWaitsForASession(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		mustAcquire(t, s.Locks, "lock")
		c, _ := s.ClientWithContext(t.Context(), "process")
		locks := openLocks(t, c)
		first, err := locks.Session(t.Context())
		require.NoError(t, err)
		first.Orphan()
		waiter := etcdtest.Go(func() error { return locks.Do(t.Context(), "lock", noWork) })
		synctest.Wait()

		watcher := c.Watcher
		c.Watcher = slowToClose{watcher, func() { s.Sleep(2 * first.TTL()) }}
		c.Close()
		c.Watcher = watcher
		require.ErrorIs(t, promptly(t, waiter), concurrency.ErrClosed)
	})
}

func TestLocks_HealthFailsWhileRenewalsDo(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		held := mustAcquire(t, s.Locks, "lock")
		s.network.Stall(time.Until(s.current().Deadline()) - 5*time.Second)
		s.Sleep(time.Until(s.current().Deadline()) - 10*time.Second)
		require.ErrorIs(t, s.Health(), concurrency.ErrUnavailable)
		s.Sleep(time.Minute)
		require.NoError(t, s.Health())
		require.NoError(t, held.Ctx().Err(), "the session has lasted")
	})
}
