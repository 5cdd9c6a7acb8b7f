package api_test

import (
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
