package main

import (
	"maps"
	"path"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// graph has the calls in some queues, and for which others each of them waits.
type graph []*call

// call is one acquisition. That of a MultiMutex has a key in several queues.
type call struct {
	callID
	identity string
	locks    map[string]bool // for which it has asked
	// ownKey is set for an exclusive key that belongs to the call, and not to the whole session.
	ownKey   bool
	blockers []blocker
	alone    bool // no other call of its session waits
}

// callID is the same for all keys of a call. It needs the revision, because keys are used again.
type callID struct {
	lease  clientv3.LeaseID
	suffix string // the last part of the keys
	rev    int64
}

// blocker is a call that is ahead in the queue of a lock.
type blocker struct {
	call *call
	lock string
}

// newGraph finds out which calls directly wait for each other. An exclusive key that waits stands for
// everybody ahead of it. A permit is taken to wait for no other permit, because the release of any one is enough.
// Keys with the same revision were created together, and don't wait for each other.
func newGraph(queues []concurrency.Line) (g graph) {
	calls := map[callID]*call{}
	callOf := func(p concurrency.Participant) *call {
		id := callID{p.Lease, path.Base(p.Key), p.Rev}
		if calls[id] == nil {
			calls[id] = &call{callID: id, locks: map[string]bool{}}
			g = append(g, calls[id])
		}
		return calls[id]
	}
	for _, queue := range queues {
		for i, p := range queue.Participants {
			if p.Kind == concurrency.KindForeign {
				continue
			}
			c := callOf(p)
			c.identity, c.locks[queue.Name] = p.Value, true
			c.ownKey = p.Kind == concurrency.KindExclusive && p.Key != queue.Name+"/"+leaseID(p.Lease)
			for _, ahead := range slices.Backward(queue.Participants[:i]) {
				if ahead.Rev == p.Rev || !waitsFor(queue.Name, p, ahead) {
					continue
				}
				c.blockers = append(c.blockers, blocker{callOf(ahead), queue.Name})
				if ahead.Kind == concurrency.KindExclusive {
					break
				}
			}
		}
	}
	waiters := map[clientv3.LeaseID]int{}
	for _, c := range g {
		if !c.holds() {
			waiters[c.lease]++
		}
	}
	for _, c := range g {
		c.alone = !c.holds() && waiters[c.lease] == 1
	}
	return g
}

// waitsFor reports whether p waits until the session ahead releases a lock.
func waitsFor(queue string, p, ahead concurrency.Participant) bool {
	if ahead.Kind == concurrency.KindForeign {
		return nestedLock(queue, ahead) != "" // otherwise it belongs to no session
	}
	return p.Kind == concurrency.KindExclusive || ahead.Kind != p.Kind
}

func (c *call) holds() bool { return len(c.blockers) == 0 }

func (c *call) standing() standing { return standing{c.callID, c.holds()} }

// queuesWith reports whether the holder c and a waiter of its session are taken for independent
// goroutines, which etcd can't tell. That is how programs use keys of their own: to ask for the same
// lock, or for all their locks at once.
func (c *call) queuesWith(other *call) bool {
	if !c.ownKey || !other.ownKey {
		return false
	}
	shared := func(name string) bool { return other.locks[name] }
	return len(c.locks) > 1 && len(other.locks) > 1 && !other.looksNestedIn(c) ||
		slices.ContainsFunc(slices.Collect(maps.Keys(c.locks)), shared)
}

// looksNestedIn reports whether the waiter c shows no sign of busy goroutines: it has asked after the
// holder, is the only waiter of its session, and is next in its queues.
func (c *call) looksNestedIn(holder *call) bool {
	return c.alone && c.rev > holder.rev && !slices.ContainsFunc(c.blockers, func(b blocker) bool { return !b.call.holds() })
}
