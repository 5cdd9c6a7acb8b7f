package workload

import (
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/etcd/concurrency/internal/etcdtest/stackdump"
	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// stuckClose is what the report counts among the faults when a client is left behind.
const stuckClose = "client.Close hangs"

// closePatience is well below [Run.settling], so that a process which waits that long still ends in time.
const closePatience = 2 * time.Second

// Close closes all clients.
func (r *Run) Close() {
	for _, n := range r.Nodes {
		n.closeClient()
	}
	r.Operator.Close()
}

// closeClient closes the node's client. Behind a wrapper, the library uses etcd's own Watcher, whose Close can deadlock after
// a refused watch. If the stacks show that deadlock, this leaves the client behind, as docs/troubleshooting.md tells such programs to.
//
// In these runs, only a cluster with a password refuses watches. Any other hang has another cause, and must show.
func (n *Node) closeClient() {
	if !n.Plan.WrappedWatcher || n.client.Username == "" {
		n.client.Close()
		return
	}

	began := n.Now()
	closer := make(chan string, 1)
	var closing sync.WaitGroup
	closing.Go(func() {
		closer <- stackdump.OwnID()
		n.client.Close()
	})

	returned := waitFor(&closing, closePatience)
	if !returned && waitsForDeadlockedWatcher(<-closer) {
		n.Record(history.Fault{What: stuckClose, On: n.Name, From: began, To: n.Now()})
		return
	}
	closing.Wait()
}

// waitsForDeadlockedWatcher reports whether the goroutine with the ID waits for a stream of etcd's Watcher to end, which
// in turn waits for a watch that is still trying to report to it.
func waitsForDeadlockedWatcher(closer string) bool {
	const stream = "go.etcd.io/etcd/client/v3.(*watchGRPCStream)."

	all := stackdump.All()
	blockedIn := func(state, function string) (ids []string) {
		for _, g := range all {
			if strings.Contains(g.Header, "["+state) && strings.Contains(g.Frames, stream+function) {
				ids = append(ids, g.ID())
			}
		}
		return ids
	}
	closers := blockedIn("chan receive", "close(")
	streams := blockedIn("sync.WaitGroup.Wait", "run.func")
	watches := blockedIn("chan send", "serveSubstream.func")

	// The stacks don't say whose stream is whose, and earlier deadlocks stay. So each closer needs one of its own.
	return slices.Contains(closers, closer) && min(len(streams), len(watches)) >= len(closers)
}
