package workload

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

// Conditions records the faults that affect one client, so that their consequences are not reported as violations.
type Conditions struct {
	mu       sync.Mutex  // guards the fields below
	renewals []Span      // in which renewals may fail
	calls    []Span      // in which other calls may fail
	silences []Span      // in which one of the two connections is silent
	trips    []roundTrip // in the order of time
}

// Span is the time between two moments of the run.
type Span struct{ From, To time.Duration }

// Length returns how long it lasts.
func (s Span) Length() time.Duration { return s.To - s.From }

// roundTrip is the longest round trip from a moment on.
type roundTrip struct{ from, length time.Duration }

// newConditions returns conditions without faults. In real time, faults are not known exactly, so they count as permanent.
func newConditions(exact bool) *Conditions {
	c := &Conditions{trips: []roundTrip{{}}}
	if !exact {
		c.DisturbAll(Span{0, forever})
	}
	return c
}

// Disturb records that calls may fail in a span: either renewals, or all other calls.
func (c *Conditions) Disturb(s Span, renewals bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if renewals {
		c.renewals = append(c.renewals, s)
	} else {
		c.calls = append(c.calls, s)
	}
}

// DisturbAll records that any call may fail in a span.
func (c *Conditions) DisturbAll(s Span) {
	c.Disturb(s, false)
	c.Disturb(s, true)
}

// Silence records that one of the two connections is silent in a span.
func (c *Conditions) Silence(s Span) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.silences = append(c.silences, s)
}

// SetRoundTrip records the longest round trip from a moment on.
func (c *Conditions) SetRoundTrip(from, length time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.trips = append(c.trips, roundTrip{from, length})
}

// LongestRoundTrip returns the longest round trip in a span.
func (c *Conditions) LongestRoundTrip(s Span) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.longestTrip(s)
}

// longestTrip is LongestRoundTrip for callers that hold mu.
func (c *Conditions) longestTrip(s Span) (longest time.Duration) {
	for i, t := range c.trips {
		if t.from <= s.To && (i+1 == len(c.trips) || c.trips[i+1].from >= s.From) {
			longest = max(longest, t.length)
		}
	}
	return longest
}

// halfSilent reports whether one of the two connections was silent at some time of a span.
func (c *Conditions) halfSilent(s Span) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return longestFree(s, c.silences) < s.Length()
}

// renewable reports whether nothing in a span has kept a renewal from being answered, and no round trip was longer
// than the limit.
func (c *Conditions) renewable(s Span, limit time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return longestFree(s, c.renewals) == s.Length() && c.longestTrip(s) <= limit
}

// undisturbed reports whether a span has no faults except for a silent connection.
func (c *Conditions) undisturbed(s Span) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return longestFree(s, slices.Concat(c.calls, c.renewals)) == s.Length()
}

// longestUndisturbed returns the longest part of a span in which no call could fail, whatever the round trips were.
// It leaves out the other spans too.
func (c *Conditions) longestUndisturbed(s Span, others ...Span) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return longestFree(s, slices.Concat(c.calls, others))
}

// longestCalm returns the longest part of a span in which no call could fail, no connection was silent, and no round
// trip was longer than the limit.
func (c *Conditions) longestCalm(s Span, limit time.Duration) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	taken := slices.Concat(c.calls, c.silences)
	for i, t := range c.trips {
		until := s.To
		if i+1 < len(c.trips) {
			until = c.trips[i+1].from
		}
		if t.length > limit { // messages that are under way at its end arrive later
			taken = append(taken, Span{t.from, until + t.length})
		}
	}
	return longestFree(s, taken)
}

// longestFree returns the longest part of a span that overlaps with none of the others.
func longestFree(s Span, taken []Span) (longest time.Duration) {
	taken = slices.Clone(taken)
	slices.SortFunc(taken, func(a, b Span) int { return cmp.Compare(a.From, b.From) })
	free := s.From
	for _, t := range taken {
		if t.To < free || t.From > s.To {
			continue
		}
		longest = max(longest, t.From-free)
		free = max(free, t.To)
	}
	return max(longest, s.To-free)
}
