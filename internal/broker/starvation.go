package broker

import (
	"slices"

	"example.com/etcd/concurrency/internal/lock"
)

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
