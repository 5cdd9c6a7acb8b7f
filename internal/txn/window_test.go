package txn

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// race plays rounds in which the window is full, and returns its greatest size.
func race(w *window, rounds int, latency func(racers int) time.Duration) (greatest int) {
	for range rounds {
		racers := w.size
		sent := time.Now()
		time.Sleep(latency(racers))
		for range racers {
			w.record(sent, racers)
		}
		greatest = max(greatest, w.size)
	}
	return greatest
}

func TestWindow_FollowsTheServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near := func(int) time.Duration { return time.Millisecond }
		far := func(int) time.Duration { return time.Second }
		saturated := func(racers int) time.Duration { return time.Duration(racers) * time.Millisecond }

		w := newWindow()
		race(w, 20, near)
		require.Greater(t, w.size, 32)

		race(w, 10, saturated)
		require.LessOrEqual(t, race(w, 100, saturated), initialWindow)

		race(w, 30, far)
		require.Greater(t, w.size, 32, "a distance is no backlog")
	})
}

func TestWindow_GrowsOnlyWhenItIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWindow()
		for range 100 {
			time.Sleep(commitTime)
			w.record(ago(commitTime), 1)
		}
		require.Equal(t, initialWindow, w.size)
	})
}

func TestWindow_JitterExcusesNoLongDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWindow()
		race(w, 20, func(int) time.Duration { return commitTime })
		before := w.size

		time.Sleep(20 * commitTime)
		for range before {
			w.record(ago(20*commitTime), before)
			w.record(ago(3*commitTime), before)
		}
		require.Equal(t, before/2, w.size)
	})
}
