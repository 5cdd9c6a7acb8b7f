package api_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// The first reader leaves its watch to the session. That watch has missed the writer's release, and the second
// reader knows the queue only from before the release, so it must not rely on the watch.
func TestKeptWatch_HidesNoGap(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		faults, opts := fault.Intercept()
		defer faults.Clear()
		c, network := b.Client("readers", opts...)
		network.SetRoundTrip(virtual.RoundTrip{Min: 2 * time.Millisecond, Max: 2 * time.Millisecond})
		outside, _ := b.Client("writer")
		s, writer := session(t, c), lockOf(session(t, outside), "lock")
		require.NoError(t, writer.take(t.Context()))

		first := etcdtest.Go(func() error { return readerOf(s, "lock").take(t.Context()) })
		b.Sleep(100 * time.Millisecond)
		join := faults.HoldAnswer(fault.Txn, 1)
		second := etcdtest.Go(func() error { return readerOf(s, "lock").take(t.Context()) })
		requireClosed(t, join.Reached(), "the second reader has joined")

		network.Cut()
		require.NoError(t, writer.giveBack(t.Context()))
		require.NoError(t, promptly(t, first))
		join.Open()
		require.NoError(t, promptly(t, second))
	})
}

// etcd's services orphan the session of each call before they wait on it, and its tests give goroutines only a second to end.
func TestKeptWatch_NotForAnOrphanedSession(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		holder, orphan := session(t, c), session(t, c)
		orphan.Orphan()
		require.NoError(t, concurrency.NewMutex(holder, "lock").Lock(t.Context()))
		call := etcdtest.Go(func() error { return concurrency.NewMutex(orphan, "lock").Lock(t.Context()) })
		etcdtest.RequireBlocked(t, call)
		require.NotEmpty(t, b.LibraryGoroutines())

		require.NoError(t, holder.Close())
		require.NoError(t, call.Wait(t))
		etcdtest.Settle()
		require.Empty(t, b.LibraryGoroutines())
	})
}

// An orphaned session keeps no watch, and on a busy store each new one begins with a gap.
func TestWaiter_WithoutAKeptWatchDoesNotPoll(t *testing.T) {
	for name, lock := range map[string]func(*lockTest, context.Context) error{
		"Mutex":  func(l *lockTest, ctx context.Context) error { return l.mutex.Lock(ctx) },
		"reader": func(l *lockTest, ctx context.Context) error { return l.rw().RLock(ctx) },
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, l := b.T(), lockTestIn(b, "lock")
				l.network.SetRoundTrip(virtual.RoundTrip{Min: 10 * time.Millisecond, Max: 10 * time.Millisecond})
				putMany := func(prefix string, n int) {
					for i := range n {
						_, err := l.outside.Put(t.Context(), fmt.Sprint(prefix, i), "")
						require.NoError(t, err)
						time.Sleep(3 * time.Millisecond)
					}
				}
				putMany("lock/a", 10)

				l.session.Orphan()
				call := etcdtest.Go(func() error { return lock(l, t.Context()) })
				putMany("unrelated/", 100)
				require.Equal(t, 2, l.faults.KV(), "the join, and a read for the gap")

				for i := range 10 {
					l.delete(t, fmt.Sprint("lock/a", i))
				}
				require.NoError(t, call.Wait(t))
			})
		})
	}
}

// The session has a watch of the whole queue, but the waiter has read only the end of that.
func TestKeptWatch_LetsAPermitComeFromFarBack(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		permit := permitOf(2)(session(t, s.client), "lock")
		writer := mustAcquire(t, s.Locks, "lock")
		near := startBlocked(t, t.Context(), permit.take)
		require.NoError(t, errors.Join(writer.Release(t.Context()), near.Wait(t), permit.giveBack(t.Context())))

		leave := s.crowd()
		far := startBlocked(t, t.Context(), permit.take)
		leave()
		require.NoError(t, promptly(t, far))
	})
}
