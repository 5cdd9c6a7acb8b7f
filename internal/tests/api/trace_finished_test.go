package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// ends records how holds and candidacies end.
func ends() (*record, concurrency.SessionOption) {
	r := &record{}
	return r, concurrency.WithTrace(&concurrency.Trace{
		Released: r.line("Released"), Lost: r.line("Lost"), Finished: r.line("Finished"),
	})
}

func (l *lockTest) deleteKeys(t *testing.T) {
	t.Helper()
	_, err := l.outside.Delete(t.Context(), l.name+"/", clientv3.WithPrefix())
	require.NoError(t, err)
}

func TestFinished_WaitsForTheReleaseOfALostLock(t *testing.T) {
	t.Parallel()
	withLocks := func(t *testing.T, l *lockTest, trace concurrency.SessionOption) func(context.Context) error {
		locks := concurrency.NewLocks(l.client, trace, concurrency.WithTTL(10))
		t.Cleanup(func() { _ = locks.Close(context.Background()) })
		held, err := locks.Acquire(t.Context(), l.name)
		require.NoError(t, err)
		return held.Release
	}
	withLocalMutex := func(t *testing.T, l *lockTest, trace concurrency.SessionOption) func(context.Context) error {
		m := concurrency.NewLocalMutex(session(t, l.client, trace), l.name)
		require.NoError(t, m.Lock(t.Context()))
		m.Ctx() // watches the key
		return m.Unlock
	}
	for name, tc := range map[string]struct {
		hold func(*testing.T, *lockTest, concurrency.SessionOption) func(context.Context) error
		lose func(*lockTest, *testing.T)
	}{
		"Locks, outage":        {withLocks, func(l *lockTest, _ *testing.T) { l.network.Stall(15 * time.Second) }},
		"Locks, eviction":      {withLocks, (*lockTest).deleteKeys},
		"LocalMutex, eviction": {withLocalMutex, (*lockTest).deleteKeys},
	} {
		t.Run(name, func(t *testing.T) {
			virtualLockTest(t, func(t *testing.T, l *lockTest) {
				r, trace := ends()
				release := tc.hold(t, l, trace)
				defer func() { _ = release(t.Context()) }() // Close waits for it
				tc.lose(l, t)
				time.Sleep(time.Minute)
				require.Equal(t, []string{"Lost"}, r.names())
				_, _ = release(t.Context()), release(t.Context())
				etcdtest.Settle()
				require.Equal(t, []string{"Lost", "Finished"}, r.names())
				lost, finished := r.one(t, "Lost").line, r.one(t, "Finished").line
				require.Equal(t, lost.ID, finished.ID)
				require.InDelta(t, time.Minute, lost.Held+finished.Held, float64(time.Second))
			})
		})
	}
}

func TestFinished_FollowsAtOnceIfNobodyIsBlocked(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(*testing.T, *lockTest, *concurrency.Session){
		"Mutex": func(t *testing.T, l *lockTest, s *concurrency.Session) {
			require.NoError(t, concurrency.NewMutex(s, l.name).Lock(t.Context()))
			revoke(t, l.outside, s)
		},
		"LocalMutex that has lost its session": func(t *testing.T, l *lockTest, s *concurrency.Session) {
			require.NoError(t, concurrency.NewLocalMutex(s, l.name).Lock(t.Context()))
			revoke(t, l.outside, s)
		},
		"LocalMutex of an orphaned session": func(t *testing.T, l *lockTest, s *concurrency.Session) {
			require.NoError(t, concurrency.NewLocalMutex(s, l.name).Lock(t.Context()))
			s.Orphan()
		},
		"loss that the release finds": func(t *testing.T, l *lockTest, s *concurrency.Session) {
			m := concurrency.NewLocalMutex(s, l.name)
			require.NoError(t, m.Lock(t.Context()))
			l.deleteKeys(t)
			require.NoError(t, m.Unlock(t.Context()))
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtualLockTest(t, func(t *testing.T, l *lockTest) {
				r, trace := ends()
				lose(t, l, session(t, l.client, trace, concurrency.WithTTL(10)))
				time.Sleep(time.Minute)
				require.Equal(t, []string{"Lost", "Finished"}, r.names())
				require.Zero(t, r.one(t, "Finished").line.Held)
			})
		})
	}
}

func TestFinished_DoesNotFollowARelease(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		r, trace := ends()
		locks := concurrency.NewLocks(l.client, trace)
		require.NoError(t, locks.Do(t.Context(), l.name, func(context.Context, *concurrency.Held) error { return nil }))
		require.NoError(t, locks.Close(t.Context()))
		require.Equal(t, []string{"Released"}, r.names())
	})
}
