package cluster

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/etcdserver"

	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// An auditor passes each change on to the run as soon as the first member has applied it. It reads the stores directly, so
// no fault delays it.
type auditor struct {
	run *workload.Run
	mu  sync.Mutex // held while changes are passed on
}

// startAudit audits all members until stop is called.
func (c *Cluster) startAudit() (stop func()) {
	a := &auditor{run: c.Run}
	ctx, cancel := context.WithCancel(context.Background())
	var following sync.WaitGroup
	for m := range members {
		following.Go(func() {
			for ctx.Err() == nil {
				if server := c.etcd.Running(m); server != nil {
					a.follow(ctx, server)
				}
				workload.Pause(ctx, 10*time.Millisecond)
			}
		})
	}
	return func() {
		cancel()
		following.Wait()
	}
}

// follow returns when the server stops or skips changes, or when ctx ends.
func (a *auditor) follow(ctx context.Context, server *etcdserver.EtcdServer) {
	changes := server.Watchable().NewWatchStream()
	defer changes.Close()
	next := max(a.run.Audited(), 1) + 1 // an empty store has revision 1
	if _, err := changes.Watch(ctx, 0, []byte{0}, []byte{}, next); err != nil {
		a.run.Audit(nil, err)
		return
	}

	for {
		select {
		case resp := <-changes.Chan():
			if resp.CompactRevision > 0 {
				return // nothing is lost, because only what was audited is compacted
			}
			a.pass(resp.Events)
		case <-server.StoppingNotify():
			return
		case <-ctx.Done():
			return
		}
	}
}

// pass leaves out what another member has reported.
func (a *auditor) pass(events []*mvccpb.Event) {
	a.mu.Lock()
	defer a.mu.Unlock()

	audited := a.run.Audited()
	if i := slices.IndexFunc(events, func(e *mvccpb.Event) bool { return e.Kv.ModRevision > audited }); i >= 0 {
		a.run.Audit(events[i:], nil)
	}
}
