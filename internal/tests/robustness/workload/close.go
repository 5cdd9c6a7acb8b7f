package workload

import (
	"sync"
	"time"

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
// a refused watch. So this limits the wait, as docs/troubleshooting.md tells such programs to.
//
// In these runs, only a cluster with a password refuses watches. A hang anywhere else has another cause, and must show.
func (n *Node) closeClient() {
	if !n.Plan.WrappedWatcher || n.client.Username == "" {
		n.client.Close()
		return
	}

	began := n.Now()
	var closing sync.WaitGroup
	closing.Go(func() { n.client.Close() })
	if returned := waitFor(&closing, closePatience); !returned {
		n.Record(history.Fault{What: stuckClose, On: n.Name, From: began, To: n.Now()})
	}
}
