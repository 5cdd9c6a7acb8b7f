package endings

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
)

// An event is a step that a process takes, or something that follows from the steps.
type event string

// The steps.
const (
	cancelConfig event = "cancel Config.Context"
	cancelOption event = "cancel WithContext" // only the rows with this step have the option
	cancelCall   event = "cancel call"
	closeOwner   event = "Close"           // of the Session or the Locks
	closeLate    event = "Close(done ctx)" // Session.CloseContext or Locks.Close, with a context that is done
	orphan       event = "Orphan"
	closeClient  event = "client.Close"
)

// What follows from them.
const (
	workBegan    event = "work began"
	workTold     event = "work's context ended"
	workStopped  event = "work stopped"
	callReturned event = "call returned"
	rivalIn      event = "rival in"
	request      event = "last request" // even if the closed client has not sent it
	revocation   event = "last revocation"
	stillRunning event = "goroutines left"
)

// returned is the end of a step.
func (e event) returned() event { return e + " returned" }

// never is the time of an event that has not happened.
const never = time.Hour

// A timeline has the latest time of each event of a row, counted from the first step.
type timeline struct {
	zero time.Time

	mu    sync.Mutex
	times map[event]time.Duration
}

func newTimeline(zero time.Time) *timeline {
	return &timeline{zero: zero, times: map[event]time.Duration{}}
}

func (l *timeline) note(e event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.times[e] = time.Since(l.zero)
}

// at returns the time of the earliest of the events.
func (l *timeline) at(events ...event) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	earliest := never
	for _, e := range events {
		if at, ok := l.times[e]; ok {
			earliest = min(earliest, at)
		}
	}
	return earliest
}

func (l *timeline) happened(e event) bool { return l.at(e) != never }

// String returns a line for each event, in the order of their times.
func (l *timeline) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	byTime := func(a, b event) int { return cmp.Or(cmp.Compare(l.times[a], l.times[b]), cmp.Compare(a, b)) }
	var lines strings.Builder
	for _, e := range slices.SortedFunc(maps.Keys(l.times), byTime) {
		fmt.Fprintf(&lines, "%9.4f s  %s\n", l.times[e].Seconds(), e)
	}
	return lines.String()
}
