package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// A call is the outcome of one call of a service.
type call struct {
	due      time.Time
	took     time.Duration // from when it was due, with the release
	acquired bool
	lost     bool // the lock, before the work was done
	err      error
}

// A failure is an error, and when its call was due or the loss was noticed.
type failure struct {
	at   time.Time
	text string
}

// A result is what a service has noticed.
type result struct {
	latencies          []time.Duration // of all calls
	failedAcquisitions int
	failedWork         int
	failedReads        int
	locksLost          int
	leadershipsLost    int
	overlaps           int
	endedWatches       int
	logins             int
	moves              int // meaningful only for clients that use one member at a time
	failures           []failure
}

// p99 returns the time within which 99% of the calls have returned.
func (r result) p99() time.Duration {
	sorted := slices.Sorted(slices.Values(r.latencies))
	return sorted[(len(sorted)*99+99)/100-1]
}

// A record collects the result of a service. It is safe for concurrent use.
type record struct {
	mu      sync.Mutex
	result  result
	holders map[string][]*holder // by name
}

// A holder counts as one until its context ends or it releases.
type holder struct{ ctx context.Context }

func (h *holder) holds() bool { return h.ctx.Err() == nil }

// hold records a holder of the name, and an overlap if there is another.
func (r *record) hold(ctx context.Context, name string) (release func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	h := &holder{ctx}
	if slices.ContainsFunc(r.holders[name], (*holder).holds) && h.holds() {
		r.result.overlaps++
		r.fail(time.Now(), name, errors.New("two holders"))
	}
	if r.holders == nil {
		r.holders = map[string][]*holder{}
	}
	r.holders[name] = append(r.holders[name], h)
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.holders[name] = slices.DeleteFunc(r.holders[name], func(other *holder) bool { return other == h })
	}
}

func (r *record) isHeld(name string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.holders[name], (*holder).holds)
}

func (r *record) add(c call) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result.latencies = append(r.result.latencies, c.took)
	switch {
	case !c.acquired:
		r.result.failedAcquisitions++
		r.fail(c.due, "acquisition", c.err)
	case c.err != nil:
		r.result.failedWork++
		r.fail(c.due, "work", c.err)
	}
	if c.lost {
		r.result.locksLost++
	}
}

func (r *record) lostIdleLock(cause error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result.locksLost++
	r.fail(time.Now(), "idle lock", cause)
}

func (r *record) lostLeadership(cause error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result.leadershipsLost++
	r.fail(time.Now(), "leadership", cause)
}

func (r *record) failedRead(began time.Time, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result.failedReads++
	r.fail(began, "read", err)
}

func (r *record) endedWatch(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result.endedWatches++
	r.fail(time.Now(), "watch", err)
}

func (r *record) loggedIn() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result.logins++
}

func (r *record) moved() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result.moves++
}

// beginEvent forgets the logins and moves so far.
func (r *record) beginEvent() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result.logins, r.result.moves = 0, 0
}

func (r *record) stoppedCampaigning(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.fail(time.Now(), "left the election", err)
}

// fail records an error. r.mu must be held.
func (r *record) fail(at time.Time, what string, err error) {
	r.result.failures = append(r.result.failures, failure{at, fmt.Sprintf("%s: %v", what, err)})
}

// snapshot returns the result so far.
func (r *record) snapshot() result {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.result // its slices only grow
}
