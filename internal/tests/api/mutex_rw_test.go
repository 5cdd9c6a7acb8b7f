package api_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestRWMutex_Keys(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	l := newLockTest(t)
	m, other := l.rw(), l.rw()
	require.NoError(t, m.Lock(ctx))
	require.Regexp(t, fmt.Sprintf("^%s/%x/[0-9a-f]{16}$", l.name, l.session.Lease()), m.Key())
	require.NoError(t, m.Unlock(ctx))
	require.NoError(t, m.RLock(ctx))
	require.NoError(t, other.RLock(ctx))
	under := fmt.Sprintf("%s/~r/%x/", l.name, l.session.Lease())
	require.True(t, strings.HasPrefix(m.Key(), under), m.Key())
	require.True(t, strings.HasPrefix(other.Key(), under), other.Key())
	require.NotEqual(t, m.Key(), other.Key())
	require.Greater(t, other.Rev(), m.Rev())
	require.Equal(t, other.Header().Revision, other.Rev())
}

func TestRWMutex_ReadersShare(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	l := newLockTest(t)
	a, b, c := l.rw(), l.rw(), concurrency.NewRWMutex(session(t, l.outside), l.name)
	for _, m := range []*concurrency.RWMutex{a, b, c} {
		require.NoError(t, m.RLock(ctx))
	}
	require.Equal(t, concurrency.ErrHeld, a.RLock(ctx), "a handle that reads already")
	l.waitKeys(t, 3)
	require.NoError(t, a.RUnlock(ctx))
	l.waitKeys(t, 2)
	require.Equal(t, concurrency.ErrLockReleased, a.RUnlock(ctx))
	for _, m := range []*concurrency.RWMutex{b, c} {
		require.NoError(t, m.Ctx().Err())
		resp, err := l.outside.Txn(ctx).If(m.IsOwner()).Commit()
		require.NoError(t, err)
		require.True(t, resp.Succeeded)
	}
	require.Error(t, a.Ctx().Err())
	require.Equal(t, concurrency.ErrLockReleased, context.Cause(a.Ctx()))
}

// Readers that wait behind one writer come in together, with one read each. It takes them no
// longer than it takes one.
func TestRWMutex_ReadersEnterTogether(t *testing.T) {
	t.Parallel()
	trip := 10 * time.Millisecond
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, n, f := interceptedRemote(b)
		n.SetRoundTrip(virtual.RoundTrip{Min: trip, Max: trip})
		writer := concurrency.NewRWMutex(session(t, c), "lock")
		s := session(t, c)
		var mu sync.Mutex
		took := map[int]time.Duration{}
		for _, readers := range []int{1, 16} {
			require.NoError(t, writer.Lock(t.Context()))
			var calls []*etcdtest.Call
			var inside []*concurrency.RWMutex
			for range readers {
				m := concurrency.NewRWMutex(s, "lock")
				inside = append(inside, m)
				calls = append(calls, etcdtest.Go(func() error {
					if err := m.RLock(t.Context()); err != nil {
						return err
					}
					mu.Lock()
					defer mu.Unlock()
					took[readers] = max(took[readers], b.Now())
					return nil
				}))
			}
			<-time.After(time.Second) // of virtual time, in which all have come to rest
			f.Reset()
			began := b.Now()
			require.NoError(t, writer.Unlock(t.Context()))
			for _, call := range calls {
				require.NoError(t, call.Wait(t))
			}
			took[readers] -= began
			require.Equal(t, 1+readers, f.KV(), "the release, and a look each: nobody waits for a reader ahead")
			for _, m := range inside {
				require.NoError(t, m.RUnlock(t.Context()))
			}
		}
		require.LessOrEqual(t, took[16], took[1]*3/2)
	})
}

func TestRWMutex_Order(t *testing.T) {
	t.Parallel()
	t.Run("first come, first served", func(t *testing.T) {
		virtualLockTest(t, func(t *testing.T, l *lockTest) {
			ctx := t.Context()
			first, writer, second, last := l.rw(), l.rw(), l.rw(), concurrency.NewRWMutex(session(t, l.outside), l.name)
			require.NoError(t, first.RLock(ctx))
			write := l.waits(t, 2, func() error { return writer.Lock(ctx) })
			read := l.waits(t, 3, func() error { return second.RLock(ctx) })
			again := l.waits(t, 4, func() error { return last.Lock(ctx) })
			require.NoError(t, first.RUnlock(ctx))
			require.NoError(t, write.Wait(t))
			etcdtest.RequireBlocked(t, read)
			require.NoError(t, writer.Unlock(ctx))
			require.NoError(t, read.Wait(t))
			etcdtest.RequireBlocked(t, again)
			rev := second.Rev()
			require.NoError(t, second.RUnlock(ctx))
			require.NoError(t, again.Wait(t))
			require.Greater(t, last.Rev(), rev)
		})
	})
	t.Run("TryRLock passes no writer, and takes a free lock", func(t *testing.T) {
		virtualLockTest(t, func(t *testing.T, l *lockTest) {
			ctx := t.Context()
			reader, other := l.rw(), l.rw()
			require.NoError(t, reader.TryRLock(ctx))
			require.NoError(t, other.TryRLock(ctx), "beside a reader")
			behind := l.rival(t)
			write := l.waits(t, 3, func() error { return behind.Lock(ctx) })
			require.Equal(t, concurrency.ErrLocked, l.rw().TryRLock(ctx))
			require.Equal(t, concurrency.ErrHeld, reader.TryRLock(ctx))
			require.Equal(t, concurrency.ErrHeld, reader.RLock(ctx))
			l.waitKeys(t, 3)
			require.NoError(t, reader.RUnlock(ctx))
			require.NoError(t, other.RUnlock(ctx))
			require.NoError(t, write.Wait(t))
		})
	})
}

func TestRWMutex_HandleWaitsInBothModes(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		ctx, rival, m := t.Context(), l.held(t), l.rw()
		read, write := startBlocked(t, ctx, m.RLock), startBlocked(t, ctx, m.Lock)
		require.NoError(t, rival.Unlock(ctx))
		require.NoError(t, read.Wait(t))
		etcdtest.RequireBlocked(t, write)

		require.NoError(t, m.RUnlock(ctx))
		require.NoError(t, write.Wait(t))
		require.Equal(t, concurrency.ErrLocked, l.rw().TryRLock(ctx))
		require.NoError(t, m.Unlock(ctx))
		l.waitKeys(t, 0)
	})
}

func TestRWMutex_NoUpgrade(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	l := newLockTest(t)
	m := l.rw()

	require.NoError(t, m.RLock(ctx))
	require.Equal(t, concurrency.ErrHeld, m.Lock(ctx))
	require.Equal(t, concurrency.ErrHeld, m.TryLock(ctx))
	require.Equal(t, concurrency.ErrLockReleased, m.Unlock(ctx), "it holds no write lock")
	require.NoError(t, m.Ctx().Err(), "it still reads")
	require.NoError(t, m.RUnlock(ctx))

	require.NoError(t, m.Lock(ctx))
	require.Equal(t, concurrency.ErrHeld, m.RLock(ctx))
	require.Equal(t, concurrency.ErrHeld, m.TryRLock(ctx))
	require.Equal(t, concurrency.ErrLockReleased, m.RUnlock(ctx), "it holds no read lock")
	require.NoError(t, m.Ctx().Err(), "it still writes")
	l.waitKeys(t, 1)
	require.NoError(t, m.Unlock(ctx))
	l.waitKeys(t, 0)
}

func TestRWMutex_WriterGetsPastAnInheritedKeyOfAMutex(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.name = prefix(t) // all servers in virtual time grant the same lease IDs
		lease, err := l.outside.Grant(t.Context(), 60)
		require.NoError(t, err)
		l.put(t, fmt.Sprintf("%s/%x", l.name, lease.ID), lease.ID)

		m := concurrency.NewRWMutex(session(t, l.client, concurrency.WithLease(lease.ID)), l.name)
		require.NoError(t, within(t, 10*time.Second, func() error { return m.Lock(t.Context()) }))
		l.waitKeys(t, 1)
	})
}

func TestRWMutex_ResumeMutexReleasesAWriteLock(t *testing.T) {
	t.Parallel()
	l := newLockTest(t)
	m := l.rw()
	require.NoError(t, m.Lock(t.Context()))
	key, rev := m.Key(), m.Rev()
	l.session.Orphan()

	resumed := concurrency.ResumeMutex(session(t, l.outside, concurrency.WithLease(l.session.Lease())), l.name, key, rev)
	require.True(t, l.isTrue(t, resumed.IsOwner()))
	require.NoError(t, resumed.Unlock(t.Context()))
	l.waitKeys(t, 0)
}
