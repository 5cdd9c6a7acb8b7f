package lock

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPace(t *testing.T) {
	const quick, slow = 10 * time.Millisecond, 500 * time.Millisecond
	for name, test := range map[string]struct {
		took       []time.Duration
		last, next urgency
		gap        time.Duration
	}{
		"QuickServer":      {[]time.Duration{quick, quick}, routine, routine, 0},
		"Outage":           {[]time.Duration{quick, time.Hour}, routine, routine, 0},
		"Recovered":        {[]time.Duration{slow, slow, quick}, routine, routine, 0},
		"CallAfterRoutine": {[]time.Duration{slow, slow}, routine, forFailedCall, 0},
		"CallAfterCall":    {[]time.Duration{slow, slow}, forFailedCall, forFailedCall, 2 * time.Second},
		"RoutineAfterCall": {[]time.Duration{slow, slow}, forFailedCall, routine, 8 * time.Second},
		"VerySlowServer":   {[]time.Duration{time.Hour, time.Hour}, forFailedCall, forFailedCall, 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var p pace
				for _, took := range test.took {
					began := time.Now()
					time.Sleep(took)
					p.end(began)
				}
				for range freeReads {
					require.Zero(t, p.next(forFailedCall))
					p.begin(test.last)
				}
				require.Equal(t, test.gap, max(time.Until(p.next(test.next)), 0))
			})
		})
	}
}

func TestPace_ReadsInFlightTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p pace
		slowReads := func() {
			p.begin(routine)
			began := time.Now()
			for range maxReaders {
				time.Sleep(time.Second)
				p.end(began)
			}
		}

		slowReads()
		require.Zero(t, p.next(routine), "they may have met one outage")

		slowReads()
		require.NotZero(t, p.next(routine))

		p.end(p.ended.Add(-time.Hour))
		require.Equal(t, time.Second, p.latest, "a read that others have overtaken does not count")
	})
}
