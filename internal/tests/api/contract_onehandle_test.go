package api_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestOneHandle_CannotBeTakenDuringItsWork(t *testing.T) {
	eachOnOneSession(t, func(t *testing.T, l *lockTest, open func() holder) {
		h := open()
		require.NoError(t, h.during(t.Context(), func(ctx context.Context) error {
			require.Equal(t, concurrency.ErrHeld, h.take(ctx))
			require.Len(t, l.sessionKeys(t), 1)
			return context.Cause(ctx)
		}))
		require.NoError(t, h.take(t.Context()))
	})
}

func TestOneHandle_CanBeTakenByWorkThatHasReleasedIt(t *testing.T) {
	eachOnOneSession(t, func(t *testing.T, l *lockTest, open func() holder) {
		h := open()
		_ = h.during(t.Context(), func(context.Context) error { // its error says that the lock was released
			require.NoError(t, h.giveBack(t.Context()))
			require.NoError(t, h.take(t.Context()))
			return nil
		})
		require.NoError(t, h.Ctx().Err())
		require.Len(t, l.sessionKeys(t), 1)
	})
}

// Either call may notice first that their ticket holds the lock.
func TestOneHandle_OnlyOneOfTwoWaitersGetsIn(t *testing.T) {
	eachOnOneSession(t, func(t *testing.T, l *lockTest, open func() holder) {
		for range 10 {
			h, rival := open(), l.held(t)
			var inside atomic.Int64
			work := func(context.Context) error {
				assert.EqualValues(t, 1, inside.Add(1))
				time.Sleep(time.Second)
				return nil
			}
			do := startBlocked(t, t.Context(), func(ctx context.Context) error { return h.during(ctx, work) })
			lock := startBlocked(t, t.Context(), func(ctx context.Context) error {
				if err := h.take(ctx); err != nil {
					return err
				}
				return errors.Join(work(ctx), h.giveBack(ctx))
			})

			require.NoError(t, rival.Unlock(t.Context()))
			require.ElementsMatch(t, []error{nil, concurrency.ErrHeld}, []error{do.Wait(t), lock.Wait(t)})
			l.waitKeys(t, 0)
		}
	})
}

func TestOneHandle_CampaignDuringLeadLeavesTheValue(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		e := concurrency.NewElection(l.session, l.name)
		require.NoError(t, e.Lead(t.Context(), "lead", func(ctx context.Context) error {
			require.Equal(t, concurrency.ErrHeld, e.Campaign(ctx, "campaign"))
			require.Equal(t, "lead", string(etcdtest.Keys(t, l.outside, l.name+"/")[0].Value))
			return nil
		}))
	})
}

func TestOneHandle_ThatIsResumedKeepsItsLockAfterTheWork(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		var resumed *concurrency.Mutex
		require.NoError(t, l.mutex.Do(t.Context(), func(ctx context.Context) error {
			resumed = concurrency.ResumeMutex(l.session, l.name, l.mutex.Key(), l.mutex.Rev())
			return resumed.Lock(ctx)
		}))
		require.True(t, l.isTrue(t, resumed.IsOwner()))
		require.NoError(t, resumed.Unlock(t.Context()))
		l.waitKeys(t, 0)
	})
}
