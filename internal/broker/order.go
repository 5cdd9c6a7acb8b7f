package broker

import (
	"slices"

	"example.com/etcd/concurrency/internal/lock"
)

// Calls get places in the order of their arrival. In an overload, though, the oldest call is always about to
// give up, and is followed by a reader or a writer at random. If each change of the kind cost the place,
// hardly any would reach the head of the queue, and none of the rarer kind. So a call that is short of time
// may then be overtaken by one with another rule, in two ways:
//
//   - A place whose call has given up goes to the next call with its rule. That delays nobody for long,
//     because the place is held only once.
//   - A rule whose calls keep failing gets the next new place. That could go on for ever, so it happens
//     only once to each call, and not to the advantage of the kind that has just had its turn.
//
// A call that may not share can't take over a place. If each new one went to the oldest call, none would reach the head of the
// queue. So after a place was wasted, such a call may also be overtaken by the one that can wait longest.

// overloadFailures is how many calls for a name have to fail before it counts as overloaded.
const overloadFailures = 8

// next returns the call that gets the next new place, or nil.
func (s *scheduler) next() *call {
	oldest := s.backlog.oldest()
	if oldest == nil {
		return nil
	}
	if oldest.caller != nil && s.wasted && s.failures >= overloadFailures && oldest.shortOfTime() {
		return s.backlog.mostPatient(oldest.Rule)
	}
	if oldest.overtaken {
		return oldest
	}

	for _, r := range s.starving.rules {
		if c := s.nextWith(r); c != nil && r.Kind != s.kind {
			return c
		}
	}
	return oldest
}

// nextWith returns the call that may have a place with the rule, or nil. It has to be able to wait.
func (s *scheduler) nextWith(r lock.Rule) *call {
	c, oldest := s.backlog.oldestWith(r), s.backlog.oldest()
	if c == nil || c.overdue || c != oldest && (s.failures < overloadFailures || !oldest.shortOfTime()) {
		return nil
	}
	return c
}

// starvation knows the rules whose calls keep failing without getting a new place. The zero value has none.
type starvation struct {
	failures map[lock.Rule]int // since the latest new place with the rule
	rules    []lock.Rule       // that have reached overloadFailures, in that order
}

// failed is called when a call with the rule has failed.
func (s *starvation) failed(r lock.Rule) {
	if s.failures == nil {
		s.failures = map[lock.Rule]int{}
	}
	if s.failures[r]++; s.failures[r] == overloadFailures {
		s.rules = append(s.rules, r)
	}
}

// placed is called when a call with the rule has got a new place.
func (s *starvation) placed(r lock.Rule) {
	delete(s.failures, r)
	s.rules = slices.DeleteFunc(s.rules, func(other lock.Rule) bool { return other == r })
}
