package api_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// warningsOf gives the client a logger, and returns what the library writes to it.
func warningsOf(c *clientv3.Client) func() []observer.LoggedEntry {
	core, logs := observer.New(zap.WarnLevel)
	c.WithLogger(zap.New(core)) //nolint:staticcheck // a client in virtual time has no Config
	return func() []observer.LoggedEntry { return logs.FilterMessageSnippet("concurrency: ").All() }
}

// whyNewSessionWaits returns the error in the first warning of a NewSession, and cancels the call.
func whyNewSessionWaits(t *testing.T, c *clientv3.Client, opts ...concurrency.SessionOption) error {
	t.Helper()
	warnings := warningsOf(c)
	ctx, cancel := context.WithCancel(t.Context())
	call := opens(c, append(opts, concurrency.WithContext(ctx))...)
	etcdtest.Eventually(t, func() bool { return len(warnings()) > 0 }, "a warning")
	cancel()
	require.Equal(t, context.Canceled, call.Wait(t))

	fields := warnings()[0].Context
	return fields[len(fields)-1].Interface.(error)
}

// opens starts a NewSession.
func opens(c *clientv3.Client, opts ...concurrency.SessionOption) *etcdtest.Call {
	return etcdtest.Go(func() error {
		_, err := concurrency.NewSession(c, opts...)
		return err
	})
}

func TestNewSession_WaitsOutAnOutage(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		warnings := warningsOf(c)
		network.Stall(10 * time.Minute)
		var calls []*etcdtest.Call
		for range 20 {
			calls = append(calls, opens(c, concurrency.WithTTL(10)))
		}

		b.Sleep(9 * time.Second)
		require.Empty(t, warnings())
		b.Sleep(2 * time.Second)
		require.Len(t, warnings(), 1)

		b.Sleep(10*time.Minute - 11*time.Second)
		for _, call := range calls {
			require.NoError(t, within(t, time.Second, func() error { return call.Wait(t) }))
		}
		require.InDelta(t, 9, len(warnings()), 1, "about one a minute, for all calls together")
	})
}

// Upstream sends no request for a given lease, so programs pass their deadline only to the calls that follow.
func TestNewSession_GivesUpOnAGivenLease(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		unanswered fault.Kind
		ttl        int
		want       time.Duration
	}{
		"after the requested TTL":    {fault.TimeToLive, 10, 10 * time.Second},
		"after a minute at most":     {fault.TimeToLive, 3600, time.Minute},
		"also at its second request": {fault.Txn, 3600, time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, c, _, f := interceptedRemote(b)
				given := granted(t, c, 3600)
				defer f.HoldAll(test.unanswered).Open()
				call := opens(c, concurrency.WithTTL(test.ttl), concurrency.WithLease(given))

				b.Sleep(test.want - time.Second)
				require.True(t, call.Running())
				require.ErrorIs(t, within(t, 2*time.Second, func() error { return call.Wait(t) }), context.DeadlineExceeded)
			})
		})
	}
}

func TestNewSession_FailsWithoutALeaderIfAskedTo(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		asked, given bool
		ttl          int
		leaderless   time.Duration
		want         error
	}{
		"a new lease":   {asked: true, leaderless: time.Hour, want: rpctypes.ErrNoLeader},
		"a given lease": {asked: true, given: true, leaderless: time.Hour, want: rpctypes.ErrNoLeader},
		"a short TTL":   {asked: true, ttl: 2, leaderless: time.Hour, want: rpctypes.ErrNoLeader},
		"an election":   {asked: true, leaderless: 2 * time.Second},
		"not asked":     {ttl: 5, leaderless: 20 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, c, network := remote(b)
				opts := []concurrency.SessionOption{concurrency.WithTTL(test.ttl)}
				if test.asked {
					opts = append(opts, concurrency.WithContext(clientv3.WithRequireLeader(t.Context())))
				}
				if test.given {
					opts = append(opts, concurrency.WithLease(granted(t, c, 60)))
				}
				network.Set("refused-NoLeader", 1)
				defer network.Calm()
				defer time.AfterFunc(test.leaderless, network.Calm).Stop()

				require.Equal(t, test.want, opens(c, opts...).Wait(t))
				if test.want != nil {
					require.Less(t, b.Now(), 10*time.Second)
				}
			})
		})
	}
}

func TestNewSession_StopsWaitingAtOnce(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		network.Stall(time.Hour)
		limited, cancel := context.WithTimeout(t.Context(), 25*time.Second)
		defer cancel()
		timingOut := opens(c, concurrency.WithTTL(10), concurrency.WithContext(limited))
		unlimited := opens(c, concurrency.WithTTL(10))

		<-limited.Done()
		require.Equal(t, context.DeadlineExceeded, within(t, time.Millisecond, func() error { return timingOut.Wait(t) }))
		c.Close()
		require.Equal(t, context.Canceled, within(t, time.Millisecond, func() error { return unlimited.Wait(t) }))
	})
}

func TestNewSession_WaitsOnlyIfAGatewaySaysUnavailable(t *testing.T) {
	t.Parallel()
	const status = "unexpected HTTP status code received from server: "
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _, f := interceptedRemote(b)
		f.Refuse(fault.Grant, 1000, codes.Unavailable, status+"503 (Service Unavailable)")
		require.ErrorContains(t, whyNewSessionWaits(t, c, concurrency.WithTTL(5)), "503 (Service Unavailable)")

		f.Clear()
		f.Refuse(fault.Grant, 1000, codes.Unimplemented, status+"404 (Not Found)")
		require.ErrorContains(t, opens(c, concurrency.WithTTL(5)).Wait(t), "404 (Not Found)")
	})
}

func TestNewSession_WaitsIfAGatewayFailsOnceBeforeAnOutage(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network, f := interceptedRemote(b)
		f.Refuse(fault.Grant, 1, codes.Unknown, "unexpected HTTP status code received from server: 500 (Internal Server Error)")
		network.Stall(time.Minute)
		_, err := concurrency.NewSession(c, concurrency.WithTTL(10))
		require.NoError(t, err)
	})
}

func TestNewSession_DoesNotKeepAGivenLeaseAliveWithoutASession(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		given := granted(t, c, 10)
		network.SetRoundTrip(virtual.RoundTrip{Min: 2 * time.Second, Max: 2 * time.Second})
		err := opens(c, concurrency.WithLease(given), concurrency.WithSafetyMargin(9*time.Second)).Wait(t)
		require.ErrorContains(t, err, "a renewal takes longer than the TTL minus the safety margin")
	})
}

// The lease has so little time left that NewSession waits for its first renewal.
func TestNewSession_DoesNotWaitOutRefusedRenewals(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _, f := interceptedRemote(b)
		given := granted(t, c, 10)
		b.Sleep(8 * time.Second)
		f.Refuse(fault.KeepAliveOnce, 1000, codes.PermissionDenied, "etcdserver: permission denied")

		err := opens(c, concurrency.WithLease(given), concurrency.WithSafetyMargin(3*time.Second)).Wait(t)
		require.ErrorContains(t, err, "permission denied")
	})
}

func TestNewSession_WaitsLongerThanAShortTTL(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _, f := interceptedRemote(b)
		for n := range 1000 {
			f.Before(fault.Grant, n+1, func() { time.Sleep(1200 * time.Millisecond) })
		}
		require.NoError(t, opens(c, concurrency.WithTTL(1)).Wait(t))
	})
}

func TestNewSession_WaitsWhileEtcdIsTooSlowForItsLifetime(t *testing.T) {
	t.Parallel()
	for margin, trip := range map[time.Duration]time.Duration{0: 12 * time.Second, 9 * time.Second: 2 * time.Second} {
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t, c, network := remote(b)
			network.SetRoundTrip(virtual.RoundTrip{Min: trip, Max: trip})
			warnings, call := warningsOf(c), opens(c, concurrency.WithTTL(10), concurrency.WithSafetyMargin(margin))
			b.Sleep(5 * time.Minute)
			etcdtest.RequireBlocked(t, call)
			require.Contains(t, fmt.Sprint(warnings()), "renewed its lease")

			network.SetRoundTrip(virtual.RoundTrip{})
			require.NoError(t, call.Wait(t))
		})
	}
}

// expiringDouble is a test double whose leases are gone at their first renewal.
type expiringDouble struct{ clientv3.Lease }

func (expiringDouble) Grant(_ context.Context, ttl int64) (*clientv3.LeaseGrantResponse, error) {
	time.Sleep(time.Second) // longer than what remains of the session's lifetime, so that NewSession awaits a renewal
	return &clientv3.LeaseGrantResponse{ID: 1, TTL: ttl}, nil
}

func (expiringDouble) KeepAliveOnce(context.Context, clientv3.LeaseID) (*clientv3.LeaseKeepAliveResponse, error) {
	return nil, rpctypes.ErrLeaseNotFound
}

func TestNewSession_DoesNotWaitIfLeasesEndAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := clientv3.NewCtxClient(t.Context())
		c.Lease = expiringDouble{}
		require.ErrorContains(t, opens(c, concurrency.WithTTL(10), concurrency.WithSafetyMargin(9*time.Second)).Wait(t), "renewed its lease")
	})
}

// A trace keeps state for a session from its first event until Ended.
func TestNewSession_ReportsNoEventOfASessionThatNeverOpens(t *testing.T) {
	t.Parallel()
	for name, open := range map[string]func(*virtual.Bubble, *record){
		"the lease expires before its first renewal": func(b *virtual.Bubble, r *record) {
			t, c, _, f := interceptedRemote(b)
			given := granted(t, c, 10)
			b.Sleep(8 * time.Second)
			f.Before(fault.KeepAliveOnce, 1, func() { time.Sleep(4 * time.Second) })
			f.Before(fault.KeepAliveOnce, 2, func() { time.Sleep(4 * time.Second) })
			err := opens(c, r.option(), concurrency.WithLease(given), concurrency.WithSafetyMargin(3*time.Second)).Wait(t)
			require.Equal(t, rpctypes.ErrLeaseNotFound, err)
		},
		"etcd responds only to the renewals": func(b *virtual.Bubble, r *record) {
			t, c, _, f := interceptedRemote(b)
			given := granted(t, c, 10)
			defer f.HoldAll(fault.Txn).Open()
			require.ErrorIs(t, opens(c, r.option(), concurrency.WithLease(given)).Wait(t), context.DeadlineExceeded)
		},
		"the session only observes": func(b *virtual.Bubble, r *record) {
			t, c, _ := remote(b)
			require.NoError(t, opens(c, r.option(), concurrency.WithLease(-1)).Wait(t))
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				var r record
				open(b, &r)
				etcdtest.Settle()
				for _, hook := range []string{"Opened", "Renewed", "Ended"} {
					require.Empty(b.T(), r.of(hook), hook)
				}
			})
		})
	}
}
