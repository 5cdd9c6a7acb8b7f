package workload

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

// Conditions records the faults that affect one client, so that their consequences are not reported as violations.
//
// A host reports only the span in which a fault acts, and adds no time for the package to recover. It has to do so before
// [Run.Judge].
type Conditions struct {
	mu       sync.Mutex  // guards the fields below
	renewals []Span      // in which renewals may fail
	calls    []Span      // in which other calls may fail
	silences []Span      // in which one of the two connections is silent
	watches  []Span      // in which streams of watches may be dead or late
	killings []Span      // in which a stream that a call has for itself may die
	retries  []Span      // in which the proxy keeps a request, to send it again
	trips    []roundTrip // in the order of time
}

// Span is the time between two moments of the run.
type Span struct{ From, To time.Duration }

// Length returns how long it lasts.
func (s Span) Length() time.Duration { return s.To - s.From }

func (s Span) overlaps(other Span) bool { return s.From <= other.To && other.From <= s.To }

// meets reports whether it overlaps with a span of one of the lists.
func (s Span) meets(lists ...[]Span) bool {
	return slices.ContainsFunc(lists, func(list []Span) bool { return slices.ContainsFunc(list, s.overlaps) })
}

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

// Disturb records that calls may fail in a span: either renewals, or all other calls. The span has to last until a
// new request would be answered within the round trip again, so it includes the time to elect a leader or to reconnect.
func (c *Conditions) Disturb(s Span, renewals bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if renewals {
		c.renewals = append(c.renewals, s)
	} else {
		c.calls = append(c.calls, s)
	}
}

// DisturbAll records that any call may fail in a span; see [Conditions.Disturb].
func (c *Conditions) DisturbAll(s Span) {
	c.Disturb(s, false)
	c.Disturb(s, true)
}

// DisturbFrom is DisturbAll for a span whose end is not known yet.
func (c *Conditions) DisturbFrom(from time.Duration) (end func(to time.Duration)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	call, renewal := len(c.calls), len(c.renewals)
	c.calls, c.renewals = append(c.calls, Span{from, forever}), append(c.renewals, Span{from, forever})

	return func(to time.Duration) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.calls[call].To, c.renewals[renewal].To = to, to
	}
}

// DisturbWatches records that streams of watches may be dead or late in a span, while requests are answered. It has to
// last for as long as the client may keep such a stream. Changes then have to be noticed within a TTL.
func (c *Conditions) DisturbWatches(s Span) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.watches = append(c.watches, s)
}

// KillOwnStreams records that in a span, a stream may be doomed that a call has for itself. That call keeps the stream until
// it misses an event, however much later. Calls that begin after the span are not affected.
func (c *Conditions) KillOwnStreams(s Span) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.killings = append(c.killings, s)
}

// noteRetry records that the proxy keeps a request for a span. The second response takes another round trip.
func (c *Conditions) noteRetry(s Span) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s.To += c.longestTrip(s) + instant
	c.retries = append(c.retries, s)
}

// retried reports whether the proxy has retried a request in a span.
func (c *Conditions) retried(s Span) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return s.meets(c.retries)
}

// deaf reports whether the watch of a call that began at the given time may have been dead or late in a span.
func (c *Conditions) deaf(began time.Duration, s Span) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return s.meets(c.watches) || Span{began, s.To}.meets(c.killings)
}

// Silence records that one of the connections is silent in a span, while a request that is sent again gets through.
func (c *Conditions) Silence(s Span) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.silences = append(c.silences, s)
}

// SetRoundTrip records the longest round trip from a moment on. That includes the time in which the servers agree.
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
	return s.meets(c.silences)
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
	return !s.meets(c.calls, c.renewals, c.retries)
}

// longestUndisturbed returns the longest part of a span in which no call could fail, whatever the round trips were.
// It leaves out the other spans too.
func (c *Conditions) longestUndisturbed(s Span, others ...Span) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return longestFree(s, c.calls, c.retries, others)
}

// longestFaultless returns the longest part of a span in which neither a call nor a renewal could fail, and no connection
// was silent.
func (c *Conditions) longestFaultless(s Span) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return longestFree(s, c.calls, c.renewals, c.retries, c.silences)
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
func longestFree(s Span, others ...[]Span) (longest time.Duration) {
	var taken []Span
	for _, list := range others {
		for _, t := range list {
			if s.overlaps(t) {
				taken = append(taken, t)
			}
		}
	}

	slices.SortFunc(taken, func(a, b Span) int { return cmp.Compare(a.From, b.From) })
	free := s.From
	for _, t := range taken {
		longest = max(longest, t.From-free)
		free = max(free, t.To)
	}
	return max(longest, s.To-free)
}
