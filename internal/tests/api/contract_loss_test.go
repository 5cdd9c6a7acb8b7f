package api_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestHold_DoKeepsItsLock(t *testing.T) {
	t.Parallel()
	eachLock(t, []lockKind{mutexKind, localMutexKind}, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.during(t.Context(), func(ctx context.Context) error {
			require.NoError(t, l.handle().Lock(ctx)) // and dropped
			require.NoError(t, l.mutex.Lock(ctx))
			require.NoError(t, l.mutex.Unlock(ctx))
			require.True(t, l.isTrue(t, h.owns()))
			return ctx.Err()
		}))
		require.NoError(t, l.rival(t).TryLock(t.Context()))
	})
}

func TestHold_ResignLeavesWorkItsLock(t *testing.T) {
	t.Parallel()
	eachLock(t, []lockKind{mutexKind, localMutexKind, electionKind}, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.during(t.Context(), func(ctx context.Context) error {
			takeRepeatedly(t, leadershipOf(l.session, l.name), 1)
			require.True(t, l.isTrue(t, h.owns()))
			return ctx.Err()
		}))
		require.Empty(t, l.sessionKeys(t))
	})
}

func TestHold_ResignInsideLeadEndsTheTerm(t *testing.T) {
	t.Parallel()
	electionKind.run(t, func(t *testing.T, l *lockTest, h holder) {
		err := h.during(t.Context(), func(ctx context.Context) error {
			require.NoError(t, leadershipOf(l.session, l.name).take(ctx)) // and dropped
			require.NoError(t, h.giveBack(t.Context()))
			require.Empty(t, l.sessionKeys(t))
			return nil
		})
		require.ErrorIs(t, err, h.released)
	})
}

func TestHold_UnlockInsideDoCountsOnce(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		require.NoError(t, l.mutex.Lock(t.Context()))
		early := l.handle()
		err := early.Do(t.Context(), func(context.Context) error { return early.Unlock(t.Context()) })
		require.ErrorIs(t, err, concurrency.ErrLockReleased)
		require.True(t, l.owns(t, l.mutex))
	})
}

func TestHold_DeletionBeforeTheWatch(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
		ctx := h.Ctx()
		l.delete(t, h.Key())
		etcdtest.Settle()
		require.Equal(t, concurrency.ErrKeyDeleted, context.Cause(ctx))
		_ = h.giveBack(t.Context())
	})
}

// The loss is noticed by another handle, while the holder has no context that would show it.
func TestHold_LostLocalMutexIsNotPassedOn(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		ctx, m := t.Context(), concurrency.NewLocalMutex(l.session, l.name)
		l.network.SetRoundTrip(virtual.RoundTrip{Min: 50 * time.Millisecond, Max: 50 * time.Millisecond})
		require.NoError(t, m.Lock(ctx))
		require.NoError(t, m.Unlock(ctx)) // from now on it may be passed on for a second
		require.NoError(t, m.Lock(ctx))
		require.NoError(t, l.mutex.Lock(ctx))
		next := startBlocked(t, ctx, m.Lock)
		l.delete(t, m.Key())
		rival := l.held(t)
		require.Equal(t, concurrency.ErrLocked, l.mutex.TryLock(ctx))
		require.NoError(t, m.Unlock(ctx))
		etcdtest.RequireBlocked(t, next)
		require.NoError(t, rival.Unlock(ctx))
		require.NoError(t, next.Wait(t))
	})
}

// The store goes back to a backup that has the lease, but not the lock.
func TestHold_LockAfterRestore(t *testing.T) {
	t.Parallel()
	c, backup := etcdtest.New(t).Client(t), etcdtest.New(t).Client(t)
	store := &struct{ clientv3.KV }{c.KV}
	c.KV = store
	s := session(t, c)
	_, err := pb.NewLeaseClient(backup.ActiveConnection()).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: int64(s.Lease()), TTL: 60})
	require.NoError(t, err)
	compacted(t, c, "other", 10)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	old, m := concurrency.NewMutex(s, "lock"), concurrency.NewMutex(s, "lock")
	require.NoError(t, old.Lock(ctx))
	store.KV = backup.KV
	require.NoError(t, m.Lock(ctx))
	etcdtest.Eventually(t, func() bool { return old.Rev() == unheldRev }, "the old holder learns of its loss")
	require.NoError(t, old.Unlock(ctx))
	require.EqualValues(t, 2, m.Rev())
}

// A restart gives every lease a whole TTL again, so the key outlasts the session.
func TestHold_ReleaseAfterTheDeadline(t *testing.T) {
	t.Parallel()
	for _, k := range handleKinds {
		for _, when := range []string{"before", "during", "after"} {
			t.Run(k.name+"/"+when, func(t *testing.T) {
				virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
					t, c, _ := remote(b)
					s, h := k.open(t, c, "lock")
					require.NoError(t, h.take(t.Context()))
					b.Server().Stop()
					if when == "before" {
						ctx, cancel := context.WithTimeout(t.Context(), time.Second)
						defer cancel()
						require.Equal(t, context.DeadlineExceeded, h.giveBack(ctx))
					}
					<-s.Done()
					if when == "during" {
						require.NoError(t, promptly(t, etcdtest.Go(func() error { return h.giveBack(t.Context()) })))
					}
					b.Sleep(time.Minute)
					require.NoError(t, b.Server().Start())
					b.Sleep(5 * time.Second)
					if when == "after" {
						require.NoError(t, h.giveBack(t.Context()))
					}
					require.Empty(t, etcdtest.Keys(t, c, "lock"))
				})
			})
		}
	}
}

// Another call finds the lease gone, and so cancels the release that would have shown the loss.
func TestHold_LeaseRevokedDuringShortWork(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		do := startBlocked(t, t.Context(), func(ctx context.Context) error {
			return h.during(ctx, func(context.Context) error {
				revoke(t, l.outside, l.session)
				t.Cleanup(l.faults.Hold(fault.Txn, 1).Open)
				return nil
			})
		})
		require.Equal(t, rpctypes.ErrLeaseNotFound, l.mutex.Lock(t.Context()))
		require.ErrorIs(t, do.Wait(t), concurrency.ErrLeaseGone)
	})
}

func TestHold_UnwatchedLocalMutexIsNotPassedOn(t *testing.T) {
	t.Parallel()
	localMutexKind.run(t, func(t *testing.T, l *lockTest, h holder) {
		ctx := t.Context()
		l.network.SetRoundTrip(virtual.RoundTrip{Min: 10 * time.Millisecond, Max: 10 * time.Millisecond})
		require.NoError(t, h.take(ctx))
		require.NoError(t, h.giveBack(ctx))
		var next *etcdtest.Call
		require.ErrorIs(t, h.during(ctx, func(context.Context) error {
			next = etcdtest.Go(func() error { return h.take(ctx) })
			l.delete(t, h.Key())
			l.held(t)
			synctest.Wait()
			return nil
		}), concurrency.ErrKeyDeleted)
		etcdtest.RequireBlocked(t, next)
	})
}

// Another handle of the session finds the key that Do is deleting, and is faster to delete it.
func TestHold_OvertakenReleaseIsNoLoss(t *testing.T) {
	t.Parallel()
	mutexKind.run(t, func(t *testing.T, l *lockTest, h holder) {
		release := l.faults.Hold(fault.Txn, 2)
		do := startBlocked(t, t.Context(), func(ctx context.Context) error {
			return h.during(ctx, func(context.Context) error { return nil })
		})
		require.NoError(t, l.mutex.Lock(t.Context()))
		release.Open()
		require.NoError(t, do.Wait(t))
	})
}

// While the release of an evicted Do is in flight, another handle of the session gives up, and deletes a later ticket of the key.
func TestHold_DeletionOfALaterTicketHidesNoLoss(t *testing.T) {
	t.Parallel()
	mutexKind.run(t, func(t *testing.T, l *lockTest, h holder) {
		release := l.faults.Hold(fault.Txn, 2)
		do := startBlocked(t, t.Context(), func(ctx context.Context) error {
			return h.during(ctx, func(context.Context) error {
				_, err := l.outside.Delete(ctx, h.Key())
				return err
			})
		})
		l.held(t)
		ctx, giveUp := context.WithCancel(t.Context())
		waiter := startBlocked(t, ctx, l.mutex.Lock)
		giveUp()
		require.Equal(t, context.Canceled, waiter.Wait(t))

		release.Open()
		require.ErrorIs(t, do.Wait(t), concurrency.ErrKeyDeleted)
	})
}

func TestHold_RetriedReleaseFindsTheLeaseRevoked(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		require.ErrorIs(t, h.during(t.Context(), func(context.Context) error {
			revoke(t, l.outside, l.session)
			l.faults.LoseAnswer(fault.Txn, 1, nil)
			return nil
		}), concurrency.ErrSessionExpired)
	})
}

// The Unlock of another handle fails, and its clean-up is faster than the release of Do.
func TestHold_ReleaseOvertakenByACleanup(t *testing.T) {
	t.Parallel()
	mutexKind.run(t, func(t *testing.T, l *lockTest, h holder) {
		release, other := l.faults.Hold(fault.Txn, 4), l.handle()
		do := startBlocked(t, t.Context(), func(ctx context.Context) error {
			return h.during(ctx, func(ctx context.Context) error {
				return errors.Join(l.mutex.Lock(ctx), other.Lock(ctx), other.Unlock(ctx))
			})
		})
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		require.Equal(t, context.Canceled, l.mutex.Unlock(ctx))
		l.waitKeys(t, 0)
		release.Open()
		require.NoError(t, do.Wait(t))
	})
}

// All calls of Lock share one hold, even if that was released and acquired anew while a Do kept the key.
func TestHold_AnyUnlockEndsTheLatestLock(t *testing.T) {
	t.Parallel()
	mutexKind.run(t, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.during(t.Context(), func(ctx context.Context) error {
			early := l.handle()
			return errors.Join(early.Lock(ctx), l.mutex.Lock(ctx), l.mutex.Unlock(ctx), l.mutex.Lock(ctx), early.Unlock(ctx))
		}))
		require.NoError(t, l.rival(t).TryLock(t.Context()))
	})
}

// A slow hook keeps the call between the response that shows the session as the holder, and its return.
func TestHold_SiblingReleasesBeforeTheCallReturns(t *testing.T) {
	t.Parallel()
	eachLock(t, upstreamKinds, func(t *testing.T, l *lockTest, _ holder) {
		slow := &concurrency.Trace{Joined: func(concurrency.LineEvent) { time.Sleep(100 * time.Millisecond) }}
		s, first := l.kind.open(t, l.client, l.name, concurrency.WithTrace(slow))
		require.NoError(t, first.take(t.Context()))
		rival := l.rival(t)
		rivalLocks := startBlocked(t, t.Context(), rival.Lock)

		second := etcdtest.Go(func() error { return l.kind.handle(s, l.name).take(t.Context()) })
		time.Sleep(50 * time.Millisecond)
		require.NoError(t, first.giveBack(t.Context()))
		require.NoError(t, rivalLocks.Wait(t))
		etcdtest.RequireBlocked(t, second)

		require.NoError(t, rival.Unlock(t.Context()))
		require.NoError(t, second.Wait(t))
	})
}
