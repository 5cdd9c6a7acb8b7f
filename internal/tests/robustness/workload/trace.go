package workload

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"example.com/etcd/concurrency"
)

// lifecycles lists the hooks that a [concurrency.Trace] may have had for one acquisition, or one session, at the end of a run.
var lifecycles = []string{
	"Requested GaveUp",
	"Requested Reacquired",
	"Requested Acquired Released",
	"Requested Acquired Lost",
	"Opened Ended",
}

// A hookLog has the hooks that were called for each acquisition and each session.
type hookLog struct {
	mu    sync.Mutex          // guards calls
	calls map[string][]string // by a description of what they are about
}

func (l *hookLog) add(about, hook string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if slices.Contains(l.calls[about], "Ended") { // RunLeader may open another session on a lease that it was given
		l.calls[about] = nil
	}
	l.calls[about] = append(l.calls[about], hook)
}

// newTrace returns a trace for a Locks or RunLeader whose events are checked at the end of the run.
func (n *Node) newTrace() *concurrency.Trace {
	log := &hookLog{calls: map[string][]string{}}
	n.atTheEnd(func() { n.checkHooks(log) })

	line := func(hook string) func(concurrency.LineEvent) {
		return func(e concurrency.LineEvent) { log.add(fmt.Sprintf("acquisition %d of %q", e.ID, e.Name), hook) }
	}
	session := func(hook string) func(concurrency.SessionEvent) {
		return func(e concurrency.SessionEvent) {
			log.add(fmt.Sprintf("the session with lease %x", int64(e.Lease)), hook)
		}
	}
	return &concurrency.Trace{
		Requested: line("Requested"), GaveUp: line("GaveUp"), Reacquired: line("Reacquired"),
		Acquired: line("Acquired"), Released: line("Released"), Lost: line("Lost"),
		Opened: session("Opened"), Ended: session("Ended"),
	}
}

func (n *Node) checkHooks(log *hookLog) {
	log.mu.Lock()
	defer log.mu.Unlock()
	for _, about := range slices.Sorted(maps.Keys(log.calls)) {
		n.Judged("trace")
		if hooks := strings.Join(log.calls[about], " "); !slices.Contains(lifecycles, hooks) {
			n.violateAt("trace", n.lasted, "the hooks for %s were: %s", about, hooks)
		}
	}
}
