package api_test

import (
	"fmt"
	"sync/atomic"
	"testing"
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

// countingFailures returns an option that counts the renewals that are reported as failed.
func countingFailures() (concurrency.SessionOption, *atomic.Int64) {
	failed := new(atomic.Int64)
	return concurrency.WithTrace(&concurrency.Trace{RenewalFailed: func(concurrency.SessionEvent) { failed.Add(1) }}), failed
}

func TestQuiet_BehindAGRPCProxy(t *testing.T) {
	for _, c := range []struct {
		sessions, ttl int
		margin        time.Duration
	}{{1, 10, 2 * time.Second}, {8, 10, 2 * time.Second}, {1, 5, 0}, {3, 30, 0}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, backend, network := remote(b)
				network.SetRoundTrip(virtual.RoundTrip{Min: time.Millisecond, Max: 20 * time.Millisecond})
				proxied, _ := b.Client("proxied", etcdtest.ProxiedRenewals(t, backend))
				trace, failed := countingFailures()
				var all []*concurrency.Session
				for range c.sessions {
					all = append(all, session(t, proxied, concurrency.WithTTL(c.ttl), concurrency.WithSafetyMargin(c.margin), trace))
					b.Sleep(700 * time.Millisecond)
				}
				for range 2000 { // the phases of session and proxy drift apart
					b.Sleep(all[0].TTL() / 100)
					for _, s := range all {
						require.NoError(t, s.Health())
					}
				}
				require.Zero(t, failed.Load())

				network.Stall(2 * all[0].TTL())
				etcdtest.Eventually(t, func() bool { return failed.Load() >= int64(c.sessions) }, "real failures are reported")
			})
		})
	}
}

func TestQuiet_RoutineEndOfAStream(t *testing.T) {
	for name, end := range map[string]struct {
		code codes.Code
		text string
	}{
		"the token has expired":    {codes.Unauthenticated, rpctypes.ErrInvalidAuthToken.Error()},
		"a role has changed":       {codes.InvalidArgument, rpctypes.ErrAuthOldRevision.Error()},
		"a move to another member": {codes.Unavailable, "concurrency: moved"},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t := b.T()
				c, _, faults := interceptedIn(b, "client")
				trace, failed := countingFailures()
				s := session(t, c, concurrency.WithTTL(6), trace)
				for range 3 {
					faults.Refuse(fault.KeepAliveOnce, 1, end.code, end.text)
					survives(t, s, 1)
				}
				require.Zero(t, failed.Load())

				faults.Refuse(fault.KeepAliveOnce, 1000, end.code, end.text)
				etcdtest.Settle()
				deadline := s.Deadline()
				b.Sleep(time.Until(deadline) - time.Second)
				require.Positive(t, failed.Load(), "it is a failure if no renewal succeeds in time")
				require.Equal(t, deadline, s.Deadline())
			})
		})
	}
}

// A slow request of a wrapped client is followed by a question for etcd's leader, which its response cancels.
func TestQuiet_WrappedClientFarAway(t *testing.T) {
	for _, roundTrip := range []time.Duration{70 * time.Millisecond, 300 * time.Millisecond, 2 * time.Second} {
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t, c, network := remote(b)
			core, warnings := observer.New(zap.WarnLevel)
			clientv3.WithZapLogger(zap.New(core))(c)
			counted(t, c)
			network.SetRoundTrip(virtual.RoundTrip{Min: roundTrip, Max: roundTrip})
			s := session(t, c)
			b.Sleep(2 * time.Second)
			_, err := concurrency.NewElection(s, "name").Leader(t.Context())
			require.Equal(t, concurrency.ErrElectionNoLeader, err)
			b.Sleep(2 * time.Second)
			require.NoError(t, s.Close())
			require.Empty(t, warnings.All(), "round trip of %v", roundTrip)
		})
	}
}
