package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

const lentTTL, lentMargin = 30, 10 * time.Second

// A lender is a service that leads an election on the session of its Locks, while a rival waits.
type lender struct {
	*service
	signal context.CancelFunc // makes the Locks close itself
	leader *concurrency.Election
	rival  *etcdtest.Call
}

func eachLender(t *testing.T, test func(t *testing.T, l lender)) {
	t.Parallel()
	for name, byOption := range map[string]bool{"WithContext": true, "Config.Context": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t := b.T()
				running, signal := context.WithCancel(t.Context())
				defer signal()
				configured := running
				opts := []concurrency.SessionOption{concurrency.WithTTL(lentTTL), concurrency.WithSafetyMargin(lentMargin)}
				if byOption {
					configured, opts = context.Background(), append(opts, concurrency.WithContext(running))
				}
				c, network := b.ClientWithContext(configured, "client")
				outside, _ := b.Client("outside")
				l := lender{service: &service{openLocks(t, c, opts...), b, c, outside, network}, signal: signal}
				l.leader = concurrency.NewElection(l.current(), "job")
				require.NoError(t, l.leader.Campaign(t.Context(), "leader"))
				rival := concurrency.NewElection(session(t, outside), "job")
				l.rival = startBlocked(t, t.Context(), func(ctx context.Context) error { return rival.Campaign(ctx, "rival") })
				test(t, l)
			})
		})
	}
}

func TestLentSession_KeepsItsKeysFromTheSignalUntilClose(t *testing.T) {
	eachLender(t, func(t *testing.T, l lender) {
		l.signal()
		l.Sleep(time.Millisecond)
		require.Error(t, l.leader.Session().Ctx().Err())
		l.Sleep(lentMargin)
		require.True(t, l.rival.Running())
		require.NoError(t, within(t, time.Millisecond, func() error { return l.Close(t.Context()) }))
		require.NoError(t, within(t, time.Second, func() error { return l.rival.Wait(t) }))
	})
}

func TestLentSession_GoesWithinATTLWithoutClose(t *testing.T) {
	eachLender(t, func(t *testing.T, l lender) {
		l.signal()
		l.Sleep(time.Until(l.leader.Session().Deadline()) + lentMargin - time.Millisecond)
		require.True(t, l.rival.Running())
		l.Sleep(time.Second)
		require.False(t, l.rival.Running())
	})
}

func TestLentSession_EndsAWaitAtTheSignal(t *testing.T) {
	eachLender(t, func(t *testing.T, l lender) {
		require.NoError(t, concurrency.NewMutex(session(t, l.outside), "busy").Lock(t.Context()))
		waiting := startBlocked(t, t.Context(), concurrency.NewMutex(l.current(), "busy").Lock)
		l.signal()
		l.Sleep(time.Second)
		require.False(t, waiting.Running())
		require.ErrorIs(t, waiting.Err(), concurrency.ErrSessionExpired)
		require.Len(t, etcdtest.Keys(t, l.outside, "busy/"), 1)
	})
}

func TestLentSession_ResignsAfterTheSignalAlthoughItsLeaseIsKnown(t *testing.T) {
	eachLender(t, func(t *testing.T, l lender) {
		l.signal()
		l.Sleep(time.Second)
		l.leader.Session().Lease() // as for a log line

		require.ErrorIs(t, l.leader.Resign(l.leader.Session().Ctx()), context.Canceled)
		l.Sleep(time.Second)
		require.False(t, l.rival.Running())
	})
}

func TestLentSession_CloseWaitsOutTheMarginAfterTheDeadline(t *testing.T) {
	eachLender(t, func(t *testing.T, l lender) {
		s := l.leader.Session()
		l.network.Set("request-lost", 1)
		l.network.Set("refused-Unavailable", 1)
		l.network.Cut()
		require.Equal(t, concurrency.ErrDeadline, cause(t, s.Ctx()))
		l.network.Calm()
		require.NoError(t, l.Close(t.Context()))
		require.GreaterOrEqual(t, time.Since(s.Deadline()), lentMargin)
	})
}
