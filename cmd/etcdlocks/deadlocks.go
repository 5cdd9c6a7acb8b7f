package main

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// deadlock is a circle of sessions, each of which waits for the next one, and the last one for the first.
type deadlock []wait

// wait says that a session waits for a lock behind another session.
type wait struct {
	Session session `json:"session"`
	Lock    string  `json:"lock"`
	Behind  session `json:"behind"`
}

type session struct {
	Lease    string `json:"lease"`
	Identity string `json:"identity,omitempty"`
}

func (s session) String() string {
	if s.Identity == "" {
		return s.Lease
	}
	return s.Lease + " (" + printable(s.Identity) + ")"
}

func (d deadlock) String() string {
	var text strings.Builder
	text.WriteString("deadlock, if each of these sessions does one thing at a time:\n")
	for _, w := range d {
		fmt.Fprintf(&text, "  %v waits for %s behind %v\n", w.Session, printable(w.Lock), w.Behind)
	}
	text.WriteString("Goroutines that share a session, as with Locks, cause such cycles briefly. Check that it persists.\n")
	return text.String()
}

// graph has the sessions for which each session waits, and the lock for which it does.
type graph map[clientv3.LeaseID]map[clientv3.LeaseID]string

// newGraph finds out which sessions directly wait for each other. An exclusive key that waits stands for
// everybody ahead of it. A permit is taken to wait for no other permit, because the release of any one is enough.
// Keys with the same revision were created together, and don't wait for each other.
func newGraph(queues []concurrency.Line) graph {
	g := graph{}
	for _, queue := range queues {
		for i, p := range queue.Participants {
			for _, ahead := range slices.Backward(queue.Participants[:i]) {
				if ahead.Rev == p.Rev || !waitsFor(queue.Name, p, ahead) {
					continue
				}
				if g[p.Lease] == nil {
					g[p.Lease] = map[clientv3.LeaseID]string{}
				}
				g[p.Lease][ahead.Lease] = queue.Name
				if ahead.Kind == concurrency.KindExclusive {
					break
				}
			}
		}
	}
	return g
}

// waitsFor reports whether p waits until the session ahead releases a lock.
func waitsFor(queue string, p, ahead concurrency.Participant) bool {
	switch {
	case p.Kind == concurrency.KindForeign:
		return false
	case ahead.Kind == concurrency.KindForeign:
		return nestedLock(queue, ahead) != "" // otherwise it belongs to no session
	}
	return p.Kind == concurrency.KindExclusive || ahead.Kind != p.Kind
}

// inBoth returns the queues with only those keys that later has as well. All of these existed between the two
// reads, so what they wait for is true at one time.
func inBoth(queues, later []concurrency.Line) []concurrency.Line {
	type ticket struct {
		key string
		rev int64
	}
	present := map[ticket]bool{}
	for _, queue := range later {
		for _, p := range queue.Participants {
			present[ticket{p.Key, p.Rev}] = true
		}
	}
	queues = slices.Clone(queues)
	for i := range queues {
		queues[i].Participants = slices.DeleteFunc(slices.Clone(queues[i].Participants),
			func(p concurrency.Participant) bool { return !present[ticket{p.Key, p.Rev}] })
	}
	return queues
}

// findDeadlocks returns deadlocks that together have every session that is in one.
func findDeadlocks(queues []concurrency.Line) (all []deadlock) {
	g := newGraph(queues)
	g.prune()
	identities := map[clientv3.LeaseID]string{}
	for _, queue := range queues {
		for _, p := range queue.Participants {
			if p.Value != "" && p.Kind != concurrency.KindForeign {
				identities[p.Lease] = p.Value
			}
		}
	}
	found := map[clientv3.LeaseID]bool{}
	for _, start := range slices.Sorted(maps.Keys(g)) {
		if found[start] {
			continue
		}
		var d deadlock
		circle := g.circle(start)
		for i, id := range circle {
			found[id] = true
			next := circle[(i+1)%len(circle)]
			d = append(d, wait{
				Session: session{leaseID(id), identities[id]},
				Lock:    g[id][next],
				Behind:  session{leaseID(next), identities[next]},
			})
		}
		if d != nil {
			all = append(all, d)
		}
	}
	return all
}

// prune removes the sessions that wait for nobody, and those for which nobody waits, until none is left.
func (g graph) prune() {
	for pruned := true; pruned; {
		pruned = false
		awaited := map[clientv3.LeaseID]bool{}
		for id, ahead := range g {
			maps.DeleteFunc(ahead, func(id clientv3.LeaseID, _ string) bool { return g[id] == nil })
			if len(ahead) == 0 {
				delete(g, id)
				pruned = true
			}
			for id := range ahead {
				awaited[id] = true
			}
		}
		maps.DeleteFunc(g, func(id clientv3.LeaseID, _ map[clientv3.LeaseID]string) bool {
			pruned = pruned || !awaited[id]
			return !awaited[id]
		})
	}
}

// circle returns the sessions on a shortest path from start back to start, or none if there is no such path.
func (g graph) circle(start clientv3.LeaseID) (path []clientv3.LeaseID) {
	from := map[clientv3.LeaseID]clientv3.LeaseID{}
	for queue := []clientv3.LeaseID{start}; len(queue) > 0; queue = queue[1:] {
		for _, next := range slices.Sorted(maps.Keys(g[queue[0]])) {
			if _, seen := from[next]; !seen {
				from[next] = queue[0]
				queue = append(queue, next)
			}
		}
	}
	for id := start; ; {
		before, found := from[id]
		if !found {
			return nil
		}
		path = append(path, before)
		if id = before; id == start {
			slices.Reverse(path)
			return path
		}
	}
}
