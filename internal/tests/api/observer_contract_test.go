package api_test

import (
	"context"
	"iter"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// observation follows an election through Observe or Leaders, on a client of its own.
type observation struct {
	*electionFixture
	t        *testing.T
	channel  bool // Observe, which reports neither vacancies nor errors
	observer *concurrency.Session
	network  *virtual.Network // of the observer
	faults   *fault.Faults    // likewise
	pull     func() (concurrency.Leader, error, bool)
	rev      int64 // of the last report
}

// eachObserver runs a test for Observe and for Leaders, in virtual time.
func eachObserver(t *testing.T, test func(t *testing.T, o *observation)) {
	for _, name := range []string{"Observe", "Leaders"} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(bubble *virtual.Bubble) {
				t, c, network, faults := interceptedRemote(bubble)
				test(t, &observation{
					electionFixture: newVirtualElection(bubble), t: t, channel: name == "Observe",
					observer: session(t, c), network: network, faults: faults,
				})
			})
		})
	}
}

func (o *observation) start(ctx context.Context) {
	e := concurrency.NewElection(o.observer, o.name)
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second) // before an audit could hide a missed event
	o.t.Cleanup(cancel)
	o.rev = 0
	if !o.channel {
		pull, stop := iter.Pull2(e.Leaders(ctx))
		o.t.Cleanup(stop)
		o.pull = pull
		return
	}
	observed := e.Observe(ctx)
	etcdtest.Settle()
	o.pull = func() (concurrency.Leader, error, bool) {
		resp, ok := <-observed
		if !ok {
			return concurrency.Leader{}, nil, false
		}
		require.Len(o.t, resp.Kvs, 1)
		return leaderAt(resp.Kvs[0], resp.Header.Revision), nil, true
	}
}

func leaderAt(kv *mvccpb.KeyValue, rev int64) concurrency.Leader {
	return concurrency.Leader{Key: string(kv.Key), Rev: kv.CreateRevision, Value: string(kv.Value), Revision: rev}
}

func (o *observation) next() concurrency.Leader {
	o.t.Helper()
	got, err, ok := o.pull()
	require.True(o.t, ok)
	require.NoError(o.t, err)
	return got
}

// reports requires that the next report has the value, and was true at its revision.
func (o *observation) reports(value string) {
	o.t.Helper()
	got := o.next()
	require.Equal(o.t, value, got.Value)
	require.Greater(o.t, got.Revision, o.rev)
	o.rev = got.Revision
	require.Equal(o.t, leaderAt(o.head(o.t, o.rev), o.rev), got)
}

func (o *observation) reportsVacancy() {
	o.t.Helper()
	if !o.channel {
		require.Zero(o.t, o.next())
	}
}

// ends requires that the reports end within two seconds.
func (o *observation) ends(want error) {
	o.t.Helper()
	began := time.Now()
	if !o.channel {
		got, err, _ := o.pull()
		require.Equal(o.t, want, err)
		require.Zero(o.t, got)
	}
	_, _, ok := o.pull()
	require.False(o.t, ok)
	require.Less(o.t, time.Since(began), 2*time.Second)
}

func TestObserver_ReportsEachChange(t *testing.T) {
	eachObserver(t, func(t *testing.T, o *observation) {
		ctx := t.Context()
		o.start(ctx)
		o.reportsVacancy()
		o.wins(t, o.election, "first")
		o.reports("first")
		o.start(ctx)
		o.reports("first")
		require.NoError(t, o.observer.Close(), "observers outlive their session")
		for range 2 {
			require.NoError(t, o.election.Proclaim(ctx, "second"))
			o.reports("second")
		}
		rival := o.rival(t)
		call := o.waits(t, ctx, rival, "rival", 2)
		o.delete(t, o.election.Key())
		require.NoError(t, call.Wait(t))
		o.reports("rival")
		require.NoError(t, rival.Resign(ctx))
		o.reportsVacancy()
		o.wins(t, rival, "the same key again")
		o.reports("the same key again")
		revoke(t, o.outside, rival.Session())
		o.reportsVacancy()
	})
}

func TestObserver_IgnoresCandidates(t *testing.T) {
	eachObserver(t, func(t *testing.T, o *observation) {
		o.wins(t, o.election, "leader")
		o.start(t.Context())
		o.reports("leader")
		report := etcdtest.Go(func() error { o.reports("candidate again"); return nil })
		for _, value := range []string{"candidate", "candidate again"} {
			_, err := o.outside.Put(t.Context(), o.name+"/candidate", value)
			require.NoError(t, err)
			etcdtest.RequireBlocked(t, report)
		}
		require.NoError(t, o.election.Resign(t.Context()))
		require.NoError(t, report.Wait(t))
	})
}

func TestObserver_SkipsACandidateThatHasLeft(t *testing.T) {
	eachObserver(t, func(t *testing.T, o *observation) {
		o.wins(t, o.election, "leader")
		o.start(t.Context())
		o.reports("leader")
		report := etcdtest.Go(func() error { o.reports("stays"); return nil })
		etcdtest.RequireBlocked(t, report)

		for _, candidate := range []string{"leaves", "stays"} {
			_, err := o.outside.Put(t.Context(), o.name+"/"+candidate, candidate)
			require.NoError(t, err)
		}
		_, err := o.outside.Delete(t.Context(), o.name+"/leaves")
		require.NoError(t, err)

		require.NoError(t, o.election.Resign(t.Context()))
		require.NoError(t, report.Wait(t))
	})
}

func TestObserver_SlowReaderGetsTheLatest(t *testing.T) {
	eachObserver(t, func(t *testing.T, o *observation) {
		o.start(t.Context())
		o.reportsVacancy()
		for range 5 {
			o.wins(t, o.election, "briefly")
			require.NoError(t, o.election.Resign(t.Context()))
		}
		o.wins(t, o.election, "leader")
		for i := range 50 {
			require.NoError(t, o.election.Proclaim(t.Context(), strconv.Itoa(i)))
		}
		etcdtest.Settle()
		o.reports("49")
	})
}

func TestObserver_SurvivesDisconnectionAndCompaction(t *testing.T) {
	eachObserver(t, func(t *testing.T, o *observation) {
		disconnected := func(change func()) {
			o.network.Stall(time.Second)
			o.network.Cut()
			change()
			compacted(t, o.outside, "noise", 3)
		}
		o.start(t.Context())
		o.reportsVacancy()
		for range 2 {
			disconnected(func() { o.wins(t, o.election, "unseen") })
			o.reports("unseen")
			require.NoError(t, o.election.Proclaim(t.Context(), "seen"))
			o.reports("seen")
			disconnected(func() { require.NoError(t, o.election.Resign(t.Context())) })
			o.reportsVacancy()
		}
	})
}

func TestObserver_SurvivesBrokenWatches(t *testing.T) {
	eachObserver(t, func(t *testing.T, o *observation) {
		o.wins(t, o.election, "leader")
		f := o.faults
		f.BrokenWatch(1, rpctypes.ErrCompacted)
		f.BrokenWatch(2, rpctypes.ErrNoLeader)
		f.BrokenWatch(3, nil)
		f.Refuse(fault.Txn, 2, codes.Unavailable, "etcdserver: leader changed")
		gate := f.BreakWatch(4, rpctypes.ErrCompacted)
		o.start(t.Context())
		o.reports("leader")
		report := etcdtest.Go(func() error { o.reports("goes on"); return nil })
		requireClosed(t, gate.Reached(), "the fourth watch")
		gate.Open()
		etcdtest.RequireBlocked(t, report) // nothing is reported twice
		require.NoError(t, o.election.Proclaim(t.Context(), "goes on"))
		require.NoError(t, report.Wait(t))
	})
}

func TestObserver_ChangeBetweenReadAndWatch(t *testing.T) {
	eachObserver(t, func(t *testing.T, o *observation) {
		gate := o.faults.Hold(fault.Watch, 1)
		o.start(t.Context())
		o.reportsVacancy()
		requireClosed(t, gate.Reached(), "the watch")
		o.wins(t, o.election, "in the gap")
		gate.Open()
		o.reports("in the gap")
	})
}

func TestObserver_Ends(t *testing.T) {
	eachObserver(t, func(t *testing.T, o *observation) {
		f := o.faults
		o.start(cancelled())
		o.ends(context.Canceled)

		f.Refuse(fault.Txn, 1, codes.PermissionDenied, "etcdserver: permission denied")
		o.start(t.Context())
		o.ends(rpctypes.ErrPermissionDenied)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		o.start(ctx)
		o.reportsVacancy()
		o.network.Stall(5 * time.Second)
		o.ends(context.DeadlineExceeded)

		o.wins(t, o.election, "leader")
		o.start(t.Context())
		o.reports("leader")
		o.observer.Client().Close()
		o.ends(context.Canceled)
	})
}
