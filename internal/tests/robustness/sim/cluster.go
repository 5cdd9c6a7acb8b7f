package sim

import (
	"context"
	"errors"
	"os"
	"sync"
	"testing"
	"testing/synctest"

	"go.etcd.io/etcd/server/v3/storage/wal"

	"example.com/etcd/concurrency/internal/tests/library"
	"example.com/etcd/concurrency/internal/tests/robustness/cluster"
	"example.com/etcd/concurrency/internal/tests/robustness/memnet"
	"example.com/etcd/concurrency/internal/tests/robustness/overlay"
	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// clusterTrip is the longest round trip in a healthy cluster. A write passes a proxy and a gateway to reach a follower, and
// proxies from there to the leader and to another follower: seven hops each way. It may be refused for its token, and
// be sent again after a login.
const clusterTrip = 3 * 2 * 7 * memnet.MaxLatency

// clusterWorld is three members and their clients in a bubble of virtual time, with a network in memory.
type clusterWorld struct {
	*cluster.Cluster
	plan     Plan
	checksum workload.Checksum
	guest    *workload.Report
}

// playCluster is [Play] for a plan with routes. It leaves goroutines behind, so the process should end soon.
func playCluster(t *testing.T, p Plan, lib library.Library, evidence string) *workload.Report {
	if !overlay.Active {
		t.Fatal("a cluster needs the overlay")
	}
	config := cluster.Config{Plan: p.Plan, Auth: p.Auth, Dir: t.TempDir()}
	for _, route := range p.Routes {
		config.Nodes = append(config.Nodes, cluster.Node{Library: lib, Route: route})
	}
	wal.SegmentSizeBytes = 1 << 20 // a member allocates two segments at each start, and reads one

	w := &clusterWorld{plan: p}
	inBubble(t, func(t *testing.T) {
		go collectGarbage(t.Context())
		if err := w.live(config); err != nil {
			t.Fatal(err)
		}
	})

	report, h := w.Run.Judge()
	report.Checksum, report.OnClusters = w.checksum, report.Lasted
	report.Explain(h)
	report.Add(w.guest)
	if len(report.Violations) > 0 && evidence != "" {
		err := errors.Join(
			w.KeepTraffic(), os.RemoveAll(evidence), os.CopyFS(evidence, os.DirFS(config.Dir)),
			w.Run.Keep(evidence, report, p.String(), h),
		)
		if err != nil {
			t.Error(err)
		}
	}
	return report
}

// inBubble is [synctest.Test] for a function that leaves goroutines behind, as etcd does.
func inBubble(t *testing.T, f func(t *testing.T)) {
	returned := false
	defer func() {
		if returned {
			_ = recover() // synctest takes them for a deadlock
		}
	}()
	synctest.Test(t, func(t *testing.T) {
		f(t)
		returned = true
	})
}

// live is what happens in the bubble.
func (w *clusterWorld) live(config cluster.Config) (err error) {
	network := memnet.New(w.plan.Seed, w.checksum.Include)
	overlay.Dial, overlay.Listen = network.Dial, network.Listen
	if w.Cluster, err = cluster.Start(config); err != nil {
		return err
	}

	for _, n := range w.Run.Nodes {
		n.SetRoundTrip(0, clusterTrip)
	}
	defer pauseAtMutexes(w.Run)()
	return w.Live(w.disturb)
}

// disturb causes the faults until they are over. The operator and the guest work meanwhile.
func (w *clusterWorld) disturb() error {
	ctx, cancel := context.WithTimeout(context.Background(), w.plan.Length)
	defer cancel()

	var beside sync.WaitGroup
	if len(w.plan.Actions) > 0 {
		beside.Go(func() { w.Run.Act(ctx, w.plan.Inaction) })
	}
	var guestErr error
	p := newProcess()
	w.Guest = p
	beside.Go(func() {
		p.enter()
		w.guest, guestErr = w.NewGuest().Work(ctx)
	})

	schedule := w.Episodes
	if w.plan.OnlyTrials {
		schedule = w.Trials
	}
	err := schedule(ctx)
	beside.Wait()
	return errors.Join(err, guestErr)
}
