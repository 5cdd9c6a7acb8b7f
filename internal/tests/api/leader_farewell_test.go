package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// A farewell is a candidate that is about to get SIGTERM. It closes its client as soon as RunLeader has returned.
type farewell struct {
	*lockTest
	bubble *virtual.Bubble
	signal context.CancelFunc
	call   *etcdtest.Call
}

// eachFarewell runs a test for a leader and a standby, with each option that changes what becomes of their lease.
func eachFarewell(t *testing.T, test func(t *testing.T, f farewell)) {
	for name, tc := range map[string]struct{ standby, withContext, withLease bool }{
		"leader":                            {},
		"leader WithContext":                {withContext: true},
		"leader WithLease":                  {withLease: true},
		"leader WithContext and WithLease":  {withContext: true, withLease: true},
		"standby":                           {standby: true},
		"standby WithContext":               {standby: true, withContext: true},
		"standby WithContext and WithLease": {standby: true, withContext: true, withLease: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, l := b.T(), lockTestIn(b, "election")
				ctx, signal := context.WithCancel(t.Context())
				opts := []concurrency.LeaderOption{concurrency.WithTTL(30)}
				if tc.withContext {
					opts = append(opts, concurrency.WithContext(ctx))
				}
				if tc.withLease {
					opts = append(opts, concurrency.WithLease(granted(t, l.outside, 30)))
				}
				if tc.standby {
					l.put(t, "election/leader", clientv3.NoLease)
				}

				call := etcdtest.Go(func() error {
					defer l.client.Close()
					return concurrency.RunLeader(ctx, l.client, l.name, "candidate", func(ctx context.Context) error {
						<-ctx.Done()
						return ctx.Err()
					}, opts...)
				})
				f := farewell{l, b, signal, call}
				etcdtest.Eventually(t, func() bool { return f.isCandidate(t) }, "the campaign")
				etcdtest.Settle()
				test(t, f)
			})
		})
	}
}

func (f farewell) isCandidate(tb testing.TB) bool {
	keys := etcdtest.Keys(tb, f.outside, f.name+"/")
	return len(keys) > 0 && string(keys[len(keys)-1].Value) == "candidate"
}

// stop sends the signal, and waits for RunLeader.
func (f farewell) stop(tb testing.TB, bound time.Duration) {
	tb.Helper()
	f.signal()
	require.Equal(tb, context.Canceled, within(tb, bound, func() error { return f.call.Wait(tb) }))
}

func TestRunLeader_FarewellIsPromptOnAHealthyEtcd(t *testing.T) {
	t.Parallel()
	eachFarewell(t, func(t *testing.T, f farewell) {
		f.stop(t, 10*time.Millisecond)
		require.False(t, f.isCandidate(t))
		require.LessOrEqual(t, f.faults.Count(fault.Revoke), 1)
	})
}

func TestRunLeader_FarewellOutlastsAnElectionOfEtcd(t *testing.T) {
	t.Parallel()
	eachFarewell(t, func(t *testing.T, f farewell) {
		time.AfterFunc(time.Millisecond, f.signal)
		require.NoError(t, f.bubble.Restart(time.Second))
		f.stop(t, time.Second)
		require.False(t, f.isCandidate(t))
	})
}

// Until the members notice that their leader has crashed, they forward writes to it, and those get no response.
func TestRunLeader_FarewellOutlastsRequestsThatAreLost(t *testing.T) {
	t.Parallel()
	eachFarewell(t, func(t *testing.T, f farewell) {
		for n := range 2 {
			f.faults.Hold(fault.Txn, n+1)
			f.faults.Hold(fault.Revoke, n+1)
		}
		f.stop(t, 5*time.Second)
		require.False(t, f.isCandidate(t))
	})
}

func TestRunLeader_FarewellEndsWithinFiveSeconds(t *testing.T) {
	t.Parallel()
	eachFarewell(t, func(t *testing.T, f farewell) {
		f.network.Stall(virtual.Longest)
		f.stop(t, 5*time.Second)
	})
}

// The session was lost in the outage, and the candidate is waiting for the next one. etcd extends the lease of the first.
func TestRunLeader_FarewellRevokesTheLeaseOfALostSession(t *testing.T) {
	t.Parallel()
	eachFarewell(t, func(t *testing.T, f farewell) {
		time.AfterFunc(44*time.Second, f.signal)
		require.NoError(t, f.bubble.Restart(43*time.Second))
		f.stop(t, time.Second)
		require.False(t, f.isCandidate(t))
	})
}
