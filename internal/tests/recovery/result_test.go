package recovery_test

import (
	"fmt"
	"sync/atomic"
	"time"
)

// A sample describes the calls that have begun in one period.
type sample struct {
	calls     int64
	requests  int64 // that were sent in the period
	succeeded atomic.Int64
	took      atomic.Int64 // all calls together, in nanoseconds
}

func (s *sample) failed() int64 { return s.calls - s.succeeded.Load() }

func (s *sample) latency() time.Duration { return time.Duration(s.took.Load() / s.calls) }

// isLike reports whether the sample is about as good as one from before the disturbance.
func (s *sample) isLike(before *sample) bool {
	if s.succeeded.Load() < before.succeeded.Load() {
		return false
	}
	// Audits and the sweeper's reads don't fall into each period alike.
	return s.requests <= before.requests*115/100 && s.latency() <= before.latency()*3/2
}

func (s *sample) String() string {
	return fmt.Sprintf("(%d requests, %d ms, %d failed)", s.requests, s.latency().Milliseconds(), s.failed())
}

// A result is what happened in one row.
type result struct {
	before                *sample
	after                 []*sample // from the beginning of the disturbance
	recovered             bool      // the last sample but one is like that from before
	keysBefore, keysAfter int64
}

func (r result) String() string {
	if !r.recovered {
		return fmt.Sprintf("not back; before %v, then %v", r.before, r.after)
	}
	return fmt.Sprintf("back after %.0f s; before %v, then %v", float64(len(r.after)-2)*period.Seconds(), r.before, r.after)
}
