package api_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// eachOnOneSession runs a test for each exclusive kind whose Do or Lead has to exclude the other goroutines of its session.
func eachOnOneSession(t *testing.T, test func(t *testing.T, l *lockTest, open func() holder)) {
	t.Parallel()
	for name, kind := range map[string]func(*concurrency.Session, string) holder{
		"Mutex": lockOf, "Election": leadershipOf, "Writer": writerOf,
	} {
		t.Run(name, func(t *testing.T) {
			virtualLockTest(t, func(t *testing.T, l *lockTest) { test(t, l, func() holder { return kind(l.session, l.name) }) })
		})
	}
}

func TestOneSession_EachCallHasItsOwnTermAndToken(t *testing.T) {
	eachOnOneSession(t, func(t *testing.T, l *lockTest, open func() holder) {
		var tokens []int64
		var calls []*etcdtest.Call
		began := time.Now()
		for range 8 {
			h := open()
			calls = append(calls, etcdtest.Go(func() error {
				return h.during(t.Context(), func(ctx context.Context) error {
					time.Sleep(time.Second)
					tokens = append(tokens, h.Rev())
					return context.Cause(ctx)
				})
			}))
		}
		for _, call := range calls {
			require.NoError(t, call.Wait(t))
		}
		require.GreaterOrEqual(t, time.Since(began), 8*time.Second)
		require.IsIncreasing(t, tokens)
		l.waitKeys(t, 0)
	})
}

func TestOneSession_WaitEndsWithItsContextOrSession(t *testing.T) {
	eachOnOneSession(t, func(t *testing.T, l *lockTest, open func() holder) {
		never := func(context.Context) error {
			assert.Fail(t, "the work has run")
			return nil
		}
		err := open().during(t.Context(), func(context.Context) error {
			brief, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			require.ErrorIs(t, open().during(brief, never), context.DeadlineExceeded)

			waiter := startBlocked(t, t.Context(), func(ctx context.Context) error { return open().during(ctx, never) })
			_, err := l.outside.Revoke(t.Context(), l.session.Lease())
			require.NoError(t, err)
			require.ErrorIs(t, waiter.Wait(t), concurrency.ErrSessionExpired)
			return nil
		})
		require.ErrorIs(t, err, concurrency.ErrSessionExpired)
	})
}

func TestOneSession_ReleaseWithinTheWorkEndsItsTurn(t *testing.T) {
	eachOnOneSession(t, func(t *testing.T, _ *lockTest, open func() holder) {
		h := open()
		_ = h.during(t.Context(), func(context.Context) error { // which reports the release
			require.NoError(t, h.giveBack(t.Context()))
			next := etcdtest.Go(func() error { return open().during(t.Context(), func(context.Context) error { return nil }) })
			require.NoError(t, next.Wait(t))
			return nil
		})
	})
}

func TestOneSession_LostDoIsFinishedWhenItStopsBlocking(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		trace := &record{}
		m := concurrency.NewMutex(session(t, l.client, trace.option()), l.name)
		err := m.Do(t.Context(), func(ctx context.Context) error {
			l.delete(t, m.Key())
			<-ctx.Done()
			etcdtest.Settle()
			require.Empty(t, trace.of("Finished"))
			return nil
		})
		require.ErrorIs(t, err, concurrency.ErrKeyDeleted)
		etcdtest.Settle()
		trace.one(t, "Finished")
	})
}

func TestOneSession_RepeatedReleaseLeavesTheNextDoItsTurn(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		ctx, cancel := context.WithCancel(t.Context())
		require.ErrorIs(t, l.mutex.Do(ctx, func(context.Context) error {
			l.network.Stall(3 * time.Second)
			cancel()
			return nil
		}), concurrency.ErrNotReleased)
		time.Sleep(10 * time.Second)
		rival := l.held(t)

		var inside atomic.Int64
		do := func(m *concurrency.Mutex) *etcdtest.Call {
			defer time.Sleep(time.Second)
			return etcdtest.Go(func() error {
				return m.Do(t.Context(), func(context.Context) error {
					defer inside.Add(-1)
					assert.EqualValues(t, 1, inside.Add(1))
					time.Sleep(time.Second)
					return nil
				})
			})
		}
		first, second := do(l.mutex), do(l.handle())
		require.NoError(t, l.mutex.Unlock(t.Context()))
		require.NoError(t, rival.Unlock(t.Context()))
		require.NoError(t, first.Wait(t))
		require.NoError(t, second.Wait(t))
	})
}
