package promlocks

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

var (
	waitingDesc     = gaugeDesc("lock_waiting", "Calls that are waiting for another holder.")
	heldDesc        = gaugeDesc("lock_held", "Locks currently held.", "name")
	longestHoldDesc = gaugeDesc("lock_longest_hold_seconds", "Age of the oldest hold. A lost one counts only while it blocks goroutines of its own process.", "name")
	longestWaitDesc = gaugeDesc("lock_longest_wait_seconds", "Age of the oldest acquisition in progress.", "name")
	leadingDesc     = gaugeDesc("election_leading", "1 on the leader, 0 on a standby and after a failure.", "name")
)

func gaugeDesc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, labels, nil)
}

// activity tracks the acquisitions and holds in progress. It computes their gauges at each scrape,
// because a stuck holder or waiter causes no events.
type activity struct {
	mu           sync.Mutex
	acquisitions map[uint64]acquisition // by LineEvent.ID
	// showIdle has every group seen so far, and whether to export it while nothing is in progress. An
	// election that the program has left on purpose is not exported, since it needs no leader.
	showIdle map[group]bool
}

// A group is the locks, or the elections, that share a label.
type group struct {
	name     string
	election bool
}

type phase int

const (
	requested phase = iota
	waiting         // for another holder
	holding
	blocking // other goroutines, although the lock was lost
)

type acquisition struct {
	group
	phase   phase
	lease   clientv3.LeaseID
	stopped bool      // the program has ended its session
	since   time.Time // start of the hold, or else of the call
}

func newActivity() *activity {
	return &activity{acquisitions: map[uint64]acquisition{}, showIdle: map[group]bool{}}
}

// show sets whether a group is exported while it is idle. It reports whether the group is new.
func (a *activity) show(g group, idle bool) (first bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	_, seen := a.showIdle[g]
	a.showIdle[g] = idle
	return !seen
}

// enter starts the clock of a call or a hold.
func (a *activity) enter(e concurrency.LineEvent, g group, p phase) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.acquisitions[e.ID] = acquisition{group: g, phase: p, lease: e.Lease, since: time.Now()}
}

// advance moves an acquisition to another phase, and leaves its clock running.
func (a *activity) advance(e concurrency.LineEvent, p phase) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if acq, ok := a.acquisitions[e.ID]; ok {
		acq.phase = p
		acq.lease = e.Lease // a call that waits out an outage may get another
		a.acquisitions[e.ID] = acq
	}
}

// onEnded marks the candidates of a session that the program has ended. If it was not closed, they
// stay until its lease expires, which then looks like a loss.
func (a *activity) onEnded(e concurrency.SessionEvent) {
	if errors.Is(e.Err, concurrency.ErrSessionExpired) {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for id, acq := range a.acquisitions {
		if acq.election && acq.lease == e.Lease {
			acq.stopped = true
			a.acquisitions[id] = acq
		}
	}
}

// leave forgets the acquisition that has ended with the event, and returns its last phase.
func (a *activity) leave(e concurrency.LineEvent) phase {
	a.mu.Lock()
	defer a.mu.Unlock()
	acq := a.acquisitions[e.ID]
	delete(a.acquisitions, e.ID)
	if acq.election {
		a.showIdle[acq.group] = acq.failed(e)
	}
	return acq.phase
}

// failed reports whether a candidate that has left with the event has not done so on purpose.
func (acq acquisition) failed(e concurrency.LineEvent) bool {
	switch {
	case e.Err == nil, acq.stopped:
		return false
	case errors.Is(e.Err, context.Canceled): // it may have campaigned with the context of its session
		return errors.Is(context.Cause(e.Ctx), concurrency.ErrSessionExpired)
	case errors.Is(e.Err, context.DeadlineExceeded): // before etcd has named anybody to wait for
		return acq.phase == requested
	}
	return true
}

// summary is the current state of a group.
type summary struct {
	waiting, held            int
	longestWait, longestHold time.Duration
}

func (a *activity) summarize() map[group]summary {
	a.mu.Lock()
	defer a.mu.Unlock()
	summaries := map[group]summary{}
	for g, show := range a.showIdle {
		if show {
			summaries[g] = summary{}
		}
	}
	for _, acq := range a.acquisitions {
		s, age := summaries[acq.group], time.Since(acq.since)
		switch acq.phase {
		case waiting:
			s.waiting++
			fallthrough
		case requested:
			s.longestWait = max(s.longestWait, age)
		case holding:
			s.held++
			fallthrough
		case blocking:
			s.longestHold = max(s.longestHold, age)
		}
		summaries[acq.group] = s
	}
	return summaries
}

// Describe implements [prometheus.Collector].
func (a *activity) Describe(out chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{waitingDesc, heldDesc, longestHoldDesc, longestWaitDesc, leadingDesc} {
		out <- desc
	}
}

// Collect implements [prometheus.Collector].
func (a *activity) Collect(out chan<- prometheus.Metric) {
	gauge := func(desc *prometheus.Desc, value float64, labels ...string) {
		out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
	}
	waiters := 0
	for g, s := range a.summarize() {
		waiters += s.waiting
		if g.election {
			gauge(leadingDesc, float64(s.held), g.name)
			continue
		}
		gauge(heldDesc, float64(s.held), g.name)
		gauge(longestHoldDesc, s.longestHold.Seconds(), g.name)
		gauge(longestWaitDesc, s.longestWait.Seconds(), g.name)
	}
	gauge(waitingDesc, float64(waiters))
}
