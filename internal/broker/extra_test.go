package broker

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestExtrasGrowAsFarAsTheyCanBeRenewed(t *testing.T) {
	for _, c := range []struct {
		life, latency time.Duration
		want          int
	}{
		{time.Minute, time.Millisecond, maxExtras},
		{time.Minute, 100 * time.Millisecond, 99},
		{8 * time.Second, 400 * time.Millisecond, 2},
		{8 * time.Second, 2 * time.Second, 0},
	} {
		var e extras
		for e.mayGrow(c.life, c.latency) {
			e.open = append(e.open, &session{})
		}
		require.Len(t, e.open, c.want, "%+v", c)
	}
}

func TestExtrasOpenInSteps(t *testing.T) {
	e := extras{open: make([]*session, 3)}
	for e.mayGrow(time.Minute, time.Millisecond) {
		e.opening++
	}
	require.Equal(t, maxOpening, e.opening)
}

func TestExtrasStayForBurstsThatComeBack(t *testing.T) {
	for period, most := range map[time.Duration]int{2 * time.Minute: 3, 8 * time.Minute: 6, time.Hour: 100} {
		synctest.Test(t, func(t *testing.T) {
			var e extras
			var idleTime time.Duration
			opened := 0
			for range 100 {
				if idleTime < period {
					idleTime = e.idleTime(time.Minute)
					opened++
				}
				if time.Sleep(min(idleTime, period)); idleTime < period {
					e.closedIdle = time.Now()
					time.Sleep(period - idleTime)
				}
			}
			require.LessOrEqual(t, opened, most)
			if period > maxIdle {
				require.Equal(t, 30*time.Second, idleTime)
			}
		})
	}
}
