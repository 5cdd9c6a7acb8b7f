package api_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// The tests in this file read the texts of errors, as somebody on call does.

const timedOut = `concurrency: lock not acquired: "lock": context deadline exceeded; `

// timeOut calls Do with a deadline that it misses while the session is healthy. It returns the error, and the level at which
// LogTrace logs that.
func timeOut(t *testing.T, locks *concurrency.Locks, timeout time.Duration) (text, level string) {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	err := locks.Do(ctx, "lock", noWork)
	requireNotAcquired(t, err, context.DeadlineExceeded)
	require.NotErrorIs(t, err, concurrency.ErrNoAnswer)
	return err.Error(), levelOfFailure(ctx, err)
}

func levelOfFailure(ctx context.Context, err error) string {
	var out bytes.Buffer
	concurrency.LogTrace(slog.New(slog.NewTextHandler(&out, nil))).GaveUp(concurrency.LineEvent{Ctx: ctx, Err: err})
	return strings.TrimPrefix(strings.Fields(out.String())[1], "level=")
}

func TestExplain_TimeoutOfABusyLock(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		rival := mustAcquire(t, openLocks(t, s.outside), "lock")
		want := fmt.Sprintf("%sit is locked, and the last known key ahead is %q", timedOut, rival.Key())

		text, level := timeOut(t, s.Locks, time.Second)
		require.Equal(t, want, text)
		require.Equal(t, "INFO", level)

		waiter := s.start("lock")
		text, _ = timeOut(t, s.Locks, time.Second)
		require.Equal(t, want, text, "behind another call of the process")

		require.NoError(t, rival.Release(t.Context()))
		require.NoError(t, waiter.Wait(t))
		mustAcquire(t, s.Locks, "lock")
		text, level = timeOut(t, s.Locks, time.Second)
		require.Equal(t, timedOut+"the holder is in this process", text)
		require.Equal(t, "INFO", level)
	})
}

// Nearly all the time of these calls goes into hand-overs, so most are waiting for a response at their deadline.
func TestExplain_OverloadedLockDoesNotBlameEtcd(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		s.current()
		s.network.SetRoundTrip(virtual.RoundTrip{Min: 30 * time.Millisecond, Max: 30 * time.Millisecond})

		results := make([]error, 100)
		together(len(results), func(i int) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			results[i] = s.Do(ctx, "lock", noWork)
		})

		require.ErrorContains(t, errors.Join(results...), "earlier calls of this process were ahead")
		for _, err := range results {
			if err != nil {
				require.Equal(t, "INFO", levelOfFailure(t.Context(), err), err)
			}
		}
	})
}

func TestExplain_TimeoutEarlyInAnOutage(t *testing.T) {
	for name, tc := range map[string]struct {
		begin  func(*virtual.Network)
		reason string
	}{
		"Frozen":   {func(n *virtual.Network) { n.Stall(5 * time.Second) }, ""},
		"NoLeader": {func(n *virtual.Network) { n.Set("refused-NoLeader", 1) }, " (last failure: etcdserver: no leader)"},
	} {
		t.Run(name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				s.current()
				tc.begin(s.network)
				defer s.network.Calm()

				together(3, func(int) { // one joins, and the others are in the backlog
					text, level := timeOut(t, s.Locks, 3*time.Second)
					text, _, _ = strings.Cut(text, "; endpoints")
					assert.Equal(t, timedOut+"etcd has not responded in time"+tc.reason, text)
					assert.Equal(t, "WARN", level)
				})
			})
		})
	}
}

func TestExplain_WaiterNamesAnOutageOnlyWhileItLasts(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		rival := mustAcquire(t, openLocks(t, s.outside), "lock")
		waiter := s.start("lock")

		s.network.Set("refused-NoLeader", 1)
		s.network.Cut()
		text, _ := timeOut(t, s.Locks, 3*time.Second)
		require.Contains(t, text, "no leader")
		require.NotContains(t, text, "locked")

		s.network.Calm()
		text, _ = timeOut(t, s.Locks, 3*time.Second)
		require.Contains(t, text, rival.Key())

		require.NoError(t, rival.Release(t.Context()))
		require.NoError(t, waiter.Wait(t))
	})
}

// The next renewal is 20 s away, and until then no response could show that the connection is back.
func TestExplain_ForgetsAStreamThatBrokeBetweenRenewals(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		s.current()
		s.Sleep(21 * time.Second)
		mustAcquire(t, s.Locks, "lock") // it has no watch yet, whose read would get such a response
		s.network.Cut()
		text, _ := timeOut(t, s.Locks, 10*time.Millisecond)
		require.Equal(t, timedOut+"the holder is in this process", text)
	})
}

func TestExplain_ReasonIsTheCurrentOne(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		network.Set("refused-LeaderChanged", 1)
		locks := openLocks(t, c, concurrency.WithTTL(10))
		status, stop := runWithStatus(t, c, "mine")
		defer stop()
		require.Error(t, locks.Health())
		b.Sleep(12 * time.Second)

		network.Calm()
		network.Set("refused-NoLeader", 1)
		b.Sleep(2 * time.Second)
		for _, health := range []error{locks.Health(), status.Health()} {
			require.ErrorContains(t, health, "no server granted a lease within 10s (last failure: etcdserver: no leader)")
			require.NotContains(t, health.Error(), "leader changed")
		}
	})
}

func TestExplain_WrongAddressIsNamedEarlyAndOnce(t *testing.T) {
	t.Parallel()
	endpoints := []string{refusingAddress(t), refusingAddress(t), refusingAddress(t)}
	c := etcdtest.Dial(t, endpoints...)

	failures := make(chan error, 1000)
	trace := concurrency.WithTrace(&concurrency.Trace{OpenFailed: func(e concurrency.SessionEvent) { failures <- e.Err }})
	locks := openLocks(t, c, concurrency.WithTTL(1), trace)
	var status concurrency.LeaderStatus
	ctx, stop := context.WithCancel(t.Context())
	candidate := etcdtest.Go(func() error {
		return concurrency.RunLeader(ctx, c, "job", "", mustNotRun(t), concurrency.WithTTL(1), concurrency.WithStatus(&status))
	})
	defer func() { stop(); <-candidate.Done() }()

	for name, call := range map[string]func() error{
		"Locks.Health":        locks.Health,
		"LeaderStatus.Health": status.Health,
		"OpenFailed":          func() error { _ = locks.Health(); return <-failures },
		"Do": func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
			defer cancel()
			return locks.Do(ctx, "locks/orders/42", noWork)
		},
	} {
		var text string
		etcdtest.Eventually(t, func() bool {
			text = call().Error()
			return strings.Contains(text, "granted a lease") && strings.Contains(text, "refused")
		}, "%s names the cause", name)

		assert.Less(t, len(text), 350, text)
		assert.NotContains(t, text, "NewSession")
		assert.True(t, strings.HasSuffix(text, fmt.Sprint(endpoints)), text)
		for _, part := range []string{"concurrency: ", "last failure", "refused", fmt.Sprint(endpoints)} {
			assert.Equal(t, 1, strings.Count(text, part), "%q in %s", part, text)
		}
	}
}

// refusingAddress returns the local port of a connection. That of a closed listener might go to another test.
func refusingAddress(t *testing.T) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })
	conn, err := net.Dial("tcp", listener.Addr().String())
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	return conn.LocalAddr().String()
}

func TestExplain_InvalidMarginDoesNotBlameEtcd(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		require.EqualError(t, s.Do(t.Context(), "lock", noWork),
			`concurrency: lock not acquired: "lock": a safety margin of 1h0m0s does not lie within the TTL of 1m0s`)
		require.ErrorIs(t, s.Health(), concurrency.ErrUnavailable)
		require.NotContains(t, s.Health().Error(), "etcd")
	}, concurrency.WithSafetyMargin(time.Hour))
}
