package broker

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/lease"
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

// The lease of an idle session is revoked once its last user is done, and would take the lock of a further one with it.
func TestExtrasGetNoUserWhileTheyAreRetired(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		client, _ := b.Client("process")
		p := New(client, lease.Config{TTL: 60, Ctx: t.Context()}, "", nil).pool
		defer p.close(t.Context())
		main, err := p.useMain(t.Context())
		require.NoError(t, err)
		defer main.unuse()
		main.load.Add(maxLoad)

		require.Nil(t, p.useExtra(main))
		b.Sleep(time.Second)
		retired := p.useExtra(main)
		retired.load.Add(-1) // as if this user had come just after the session was found idle
		b.Sleep(time.Minute)

		retired.unuse()
		next := p.useExtra(main)
		if next != nil {
			defer next.unuse()
		}
		require.Nil(t, next)
	})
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
