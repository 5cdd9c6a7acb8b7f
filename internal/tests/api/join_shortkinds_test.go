package api_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
)

// eachKindAfterAStreak runs a test for each kind, on a session that has found so many Mutexes free.
func eachKindAfterAStreak(t *testing.T, free int, test func(t *testing.T, l *lockTest, h holder)) {
	t.Parallel()
	eachLock(t, unwrappedKinds, func(t *testing.T, l *lockTest, h holder) {
		takeRepeatedly(t, lockOf(l.session, "free"), free)
		test(t, l, h)
	})
}

// A short join puts one key, and looks at one queue.
func TestShortJoin_EachKindWaitsForAHolder(t *testing.T) {
	eachKindAfterAStreak(t, longStreak, func(t *testing.T, l *lockTest, h holder) {
		rival := l.held(t)
		call := startBlocked(t, t.Context(), h.take)
		require.NoError(t, rival.Unlock(t.Context()))
		require.NoError(t, call.Wait(t))
		require.ErrorIs(t, rival.TryLock(t.Context()), concurrency.ErrLocked)
	})
}

// The release that turns short joins on deletes one key.
func TestShortJoin_EachKindReleasesAllItsKeys(t *testing.T) {
	eachKindAfterAStreak(t, longStreak-1, func(t *testing.T, l *lockTest, h holder) {
		last := concurrency.NewMutex(l.session, "last")
		require.NoError(t, h.take(t.Context()))
		require.NoError(t, last.Lock(t.Context()))
		require.NoError(t, h.giveBack(t.Context()))
		require.Equal(t, []string{last.Key()}, l.sessionKeys(t))
	})
}

func TestShortJoin_SessionCanEnterABarrier(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		takeRepeatedly(t, lockOf(l.session, "free"), longStreak)
		barrier := concurrency.NewDoubleBarrier(l.session, l.name, 2)
		first := startBlocked(t, t.Context(), barrier.Enter)
		require.NoError(t, concurrency.NewDoubleBarrier(session(t, l.outside), l.name, 2).Enter(t.Context()))
		require.NoError(t, first.Wait(t))
	})
}
