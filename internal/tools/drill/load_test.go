package main

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSchedule(t *testing.T) {
	onset := time.Now()
	for _, c := range []struct {
		interval, warmUp, length time.Duration
		early, recorded          int
	}{
		{10 * time.Millisecond, time.Second, 12 * time.Second, 100, 1200},
		{500 * time.Millisecond, time.Second, 1100 * time.Millisecond, 2, 3},
		{500 * time.Millisecond, -time.Second, time.Second, 0, 2}, // a late start
	} {
		end := onset.Add(c.length)
		due := load{interval: c.interval}.schedule(onset.Add(-c.warmUp), onset, end)
		require.Len(t, due, c.early+c.recorded)
		require.True(t, slices.IsSortedFunc(due, time.Time.Compare))
		require.Equal(t, c.early, slices.IndexFunc(due, func(d time.Time) bool { return !d.Before(onset) }))
		require.True(t, due[len(due)-1].Before(end))
	}
}

func TestArrivalsAreIndependent(t *testing.T) {
	const n = 100_000
	l, start := loads[0], time.Now()
	due := l.arrivals(start, start.Add(n*l.interval))
	long := 0
	for i := 1; i < n; i++ {
		if due[i].Sub(due[i-1]) > 2*l.interval {
			long++
		}
	}
	require.InDelta(t, math.Exp(-2), float64(long)/n, 0.01, "the gaps are distributed exponentially")
}
