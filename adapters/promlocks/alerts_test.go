//go:build promtool

package promlocks_test

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

const (
	scrapeInterval = 15 * time.Second
	incidentLength = 30 * time.Minute
	scrapes        = int(incidentLength/scrapeInterval) + 1
)

// TestAlerts plays incidents in virtual time, scrapes the replicas, and has promtool evaluate
// alerts.yml on those series. No alert may fire other than the ones listed.
func TestAlerts(t *testing.T) {
	outage := func(length time.Duration) func(*fleet) {
		return func(f *fleet) {
			for range 3 {
				r := f.busyReplica()
				f.after(time.Minute, func() { r.network.Stall(length) })
			}
		}
	}
	failingAfter := func(term time.Duration) func(*fleet) {
		work := func(ctx context.Context) error { return cmp.Or(sleep(ctx, term), fail(ctx)) }
		return func(f *fleet) {
			for range 3 {
				r := f.replica()
				f.after(0, func() { f.runLeader(f.ctx, r, "leader", work, concurrency.WithRestart(func(error) {})) })
			}
		}
	}
	for name, tc := range map[string]struct {
		start            func(*fleet)
		firing, resolved []string // at the end
	}{
		"healthy fleet": {start: func(f *fleet) {
			for range 3 {
				r := f.busyReplica()
				f.every(time.Minute, func() { f.hold(r, "cron", 10*time.Second, concurrency.MaxWait(0)) })
				f.every(time.Minute, func() { f.transact(r, 1) })
				f.after(0, func() { f.lead(r, "migration", time.Minute) })
			}
		}},
		"outage": {
			start:    outage(time.Hour),
			firing:   []string{"LockSessionDown", "LockAcquisitionsFailing", "ElectionHasNoLeader"},
			resolved: []string{"LockLost"},
		},
		"outage that ends": {
			start:    outage(5 * time.Minute),
			resolved: []string{"LockSessionDown", "LockAcquisitionsFailing", "ElectionHasNoLeader", "LockLost"},
		},
		"start during an outage": {
			start: func(f *fleet) {
				r := f.replica()
				r.network.Stall(time.Hour)
				f.after(0, func() { f.lead(r, "leader", time.Hour) })
			},
			firing: []string{"LockSessionDown"},
		},
		"out of space": {
			start: func(f *fleet) {
				f.busyReplica()
				f.after(time.Minute, func() {
					_, err := pb.NewMaintenanceClient(f.admin.ActiveConnection()).Alarm(f.ctx,
						&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE})
					assert.NoError(f.t, err)
				})
			},
			firing: []string{"LockAcquisitionsFailing"},
		},
		"revoked session is replaced": {
			start: func(f *fleet) {
				r := f.replica()
				f.after(0, func() { f.hold(r, "report", time.Hour) })
				f.after(time.Minute, func() { r.revokeSession(f.t) })
			},
			resolved: []string{"LockLost"},
		},
		"leader may not read its key": {
			start: func(f *fleet) {
				denied, standby := f.replica(), f.replica()
				f.after(0, func() { f.lead(denied, "leader", time.Hour) })
				f.after(time.Second, func() { f.lead(standby, "leader", time.Hour) })
				f.after(time.Minute, func() {
					denied.faults.Refuse(fault.Txn, 1, codes.PermissionDenied, "etcdserver: permission denied")
					denied.faults.Refuse(fault.Get, 1, codes.PermissionDenied, "etcdserver: permission denied")
				})
			},
			resolved: []string{"LockLost"},
		},
		"hung holder": {
			start: func(f *fleet) {
				holder, waiter := f.replica(), f.replica()
				f.after(0, func() { f.hold(holder, "report", time.Hour) })
				f.every(time.Minute, func() { f.hold(waiter, "report", 0, concurrency.MaxWait(time.Second)) })
			},
			firing: []string{"LockHeldTooLong", "LockWaitsTimingOut"},
		},
		"hung holder is evicted": {
			start: func(f *fleet) {
				r := f.replica()
				f.after(0, func() { f.hold(r, "report", time.Hour) })
				f.after(10*time.Minute, func() { f.do(clientv3.OpDelete("report/", clientv3.WithPrefix())) })
			},
			resolved: []string{"LockHeldTooLong", "LockKeyDeleted"},
		},
		"hung holder loses its session": {
			start: func(f *fleet) {
				r := f.replica()
				f.after(0, func() { f.hang(r, "report", time.Hour) })
				f.after(time.Minute, func() { r.network.Stall(15 * time.Second) })
			},
			firing:   []string{"LockHeldTooLong"},
			resolved: []string{"LockLost"},
		},
		"hung holder returns after an eviction": {
			start: func(f *fleet) {
				r := f.replica()
				f.after(0, func() { f.hang(r, "report", 20*time.Minute) })
				f.after(time.Minute, func() { f.do(clientv3.OpDelete("report/", clientv3.WithPrefix())) })
			},
			resolved: []string{"LockHeldTooLong", "LockKeyDeleted"},
		},
		"all candidates give up": {
			start: func(f *fleet) {
				for range 3 {
					r := f.replica()
					f.after(0, func() { f.runLeader(f.ctx, r, "leader", fail) })
				}
			},
			firing: []string{"ElectionHasNoLeader"},
		},
		"restarted work always fails at once": {
			start:  failingAfter(0),
			firing: []string{"ElectionHasNoLeader", "LockLost"},
		},
		"restarted work always returns at once": {
			start: func(f *fleet) {
				for range 3 {
					r, work := f.replica(), func(context.Context) error { return nil }
					f.after(0, func() { f.runLeader(f.ctx, r, "leader", work, concurrency.WithRestart(func(error) {})) })
				}
			},
			firing: []string{"ElectionHasNoLeader"},
		},
		"restarted work always fails after a while": {
			start:  failingAfter(20 * time.Second),
			firing: []string{"LockLost"},
		},
		"one candidate gives up": {
			start: func(f *fleet) {
				first, second := f.replica(), f.replica()
				f.after(0, func() { f.runLeader(f.ctx, first, "leader", fail) })
				f.after(time.Second, func() { f.lead(second, "leader", time.Hour) })
			},
		},
		"all candidates are stopped": {
			start: func(f *fleet) {
				ctx, stop := context.WithCancel(f.ctx)
				f.after(time.Minute, stop)
				for range 3 {
					r := f.replica()
					f.after(0, func() { f.runLeader(ctx, r, "leader", failWhenStopped) })
				}
			},
		},
		"no leader": {
			start: func(f *fleet) {
				f.do(clientv3.OpPut("leader/stale", ""))
				f.busyReplica()
				f.busyReplica()
			},
			firing: []string{"ElectionHasNoLeader"},
		},
		"starved waiter": {
			start: func(f *fleet) {
				f.do(clientv3.OpPut("report/stale", ""))
				r := f.busyReplica()
				f.after(0, func() { f.hold(r, "report", 0) })
			},
			firing: []string{"LockWaiterStarved"},
		},
		"conflicts": {
			start: func(f *fleet) {
				r := f.replica()
				f.every(time.Minute, func() { f.transact(r, 5) })
			},
			firing: []string{"TransactionsConflict"},
		},
		"flaky network": {
			start: func(f *fleet) {
				r := f.replica()
				f.after(0, func() { f.lead(r, "leader", time.Hour) })
				f.every(31*time.Second, func() { r.network.Stall(5 * time.Second) })
			},
			firing: []string{"LockRenewalsFailing"},
		},
		"rejected releases": {
			start: func(f *fleet) {
				r := f.replica()
				session, err := r.locks.Session(f.ctx)
				require.NoError(f.t, err)
				for i := range 5 {
					mutex := concurrency.NewMutex(session, fmt.Sprint("report-", i))
					require.NoError(f.t, mutex.Lock(f.ctx))
					f.after(time.Minute, func() {
						ctx, cancel := context.WithTimeout(f.ctx, time.Second)
						defer cancel()
						assert.Error(f.t, mutex.Unlock(ctx))
					})
				}
				r.faults.Refuse(fault.Txn, 1e6, codes.PermissionDenied, "etcdserver: permission denied")
			},
			firing: []string{"LockKeyLeftBehind"},
		},
		"retries": {
			start: func(f *fleet) {
				r := f.replica()
				f.every(2*time.Second, func() {
					r.faults.Refuse(fault.Txn, 4, codes.Unavailable, "etcdserver: leader changed")
					f.hold(r, "orders", 0)
				})
			},
			firing: []string{"LockRequestsRetried"},
		},
	} {
		t.Run(name, func(t *testing.T) { checkAlerts(t, record(t, tc.start), tc.firing, tc.resolved) })
	}
}

// A fleet is the replicas of one service.
type fleet struct {
	t        *testing.T
	ctx      context.Context // canceled after the last scrape
	bubble   *virtual.Bubble
	admin    *clientv3.Client
	replicas []*replica
	running  sync.WaitGroup
}

func (f *fleet) replica() *replica {
	r := newReplica(f.bubble, fmt.Sprint("replica ", len(f.replicas)))
	f.replicas = append(f.replicas, r)
	return r
}

// busyReplica adds a replica that campaigns and regularly takes a lock.
func (f *fleet) busyReplica() *replica {
	r := f.replica()
	f.after(0, func() { f.lead(r, "leader", time.Hour) })
	f.every(20*time.Second, func() { f.hold(r, "orders", time.Second, concurrency.MaxWait(5*time.Second)) })
	return r
}

func (f *fleet) after(d time.Duration, action func()) {
	f.running.Go(func() {
		if sleep(f.ctx, d) == nil {
			action()
		}
	})
}

func (f *fleet) every(d time.Duration, action func()) {
	f.running.Go(func() {
		for sleep(f.ctx, d) == nil {
			action()
		}
	})
}

// hold, lead and transact ignore errors, which the tests observe as alerts.
func (f *fleet) hold(r *replica, name string, d time.Duration, opts ...concurrency.LockOption) {
	_ = r.locks.Do(f.ctx, name, func(ctx context.Context, _ *concurrency.Held) error { return sleep(ctx, d) }, opts...)
}

// hang is like hold, with work that ignores the loss of the lock.
func (f *fleet) hang(r *replica, name string, d time.Duration) {
	_ = r.locks.Do(f.ctx, name, func(context.Context, *concurrency.Held) error { return sleep(f.ctx, d) })
}

func (f *fleet) lead(r *replica, name string, d time.Duration) {
	f.runLeader(f.ctx, r, name, func(ctx context.Context) error { return sleep(ctx, d) })
}

func (f *fleet) runLeader(ctx context.Context, r *replica, name string, work func(context.Context) error, opts ...concurrency.LeaderOption) {
	_ = concurrency.RunLeader(ctx, r.client, name, "", work, append(opts, concurrency.WithTTL(10), concurrency.WithTrace(r.trace))...)
}

func (f *fleet) transact(r *replica, conflicts int) {
	key := fmt.Sprint("record-", slices.Index(f.replicas, r))
	_, _ = concurrency.NewSTM(r.client, func(stm concurrency.STM) error {
		stm.Put(key, stm.Get(key))
		if conflicts > 0 {
			conflicts--
			f.do(clientv3.OpPut(key, ""))
		}
		return nil
	}, concurrency.WithSTMTrace(r.trace))
}

func (f *fleet) do(op clientv3.Op) {
	_, err := f.admin.Do(f.t.Context(), op)
	assert.NoError(f.t, err)
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err()
}

// record plays an incident and returns the samples of each series in promtool's notation.
func record(t *testing.T, start func(*fleet)) map[string][]string {
	samples := map[string][]string{}
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		ctx, cancel := context.WithCancel(t.Context())
		admin, _ := b.Client("admin")
		f := &fleet{t: t, ctx: ctx, bubble: b, admin: admin}
		defer f.running.Wait()
		defer cancel()
		start(f)
		for n := range scrapes {
			for i, r := range f.replicas {
				for series, value := range scrape(t, r.registry, `job="shop"`, fmt.Sprintf(`instance="%d"`, i)) {
					if samples[series] == nil {
						samples[series] = slices.Repeat([]string{"stale"}, scrapes)
					}
					samples[series][n] = fmt.Sprint(value)
				}
			}
			time.Sleep(scrapeInterval)
		}
	})
	return samples
}

func checkAlerts(t *testing.T, samples map[string][]string, firing, resolved []string) {
	rules, err := filepath.Abs("alerts.yml")
	require.NoError(t, err)
	var spec strings.Builder
	fmt.Fprintf(&spec, "rule_files: [%q]\nevaluation_interval: %v\n", rules, scrapeInterval)
	fmt.Fprintf(&spec, "tests:\n- interval: %v\n  input_series:\n", scrapeInterval)
	for series, values := range samples {
		fmt.Fprintf(&spec, "  - {series: %q, values: %q}\n", series, strings.Join(values, " "))
	}
	fmt.Fprintln(&spec, "  promql_expr_test:")
	for query, alerts := range map[string][]string{
		`ALERTS{alertstate="firing"}`:                    firing,
		`max_over_time(ALERTS{alertstate="firing"}[1d])`: slices.Concat(firing, resolved),
	} {
		fmt.Fprintf(&spec, "  - expr: group by (alertname) (%s)\n    eval_time: %v\n    exp_samples:\n", query, incidentLength)
		for _, alert := range alerts {
			fmt.Fprintf(&spec, "    - {labels: '{alertname=%q}', value: 1}\n", alert)
		}
	}
	file := filepath.Join(t.TempDir(), "test.yml")
	require.NoError(t, os.WriteFile(file, []byte(spec.String()), 0o600))
	out, err := exec.CommandContext(t.Context(), "promtool", "test", "rules", file).CombinedOutput()
	require.NoError(t, err, "%s", out)
}
