package endings

import (
	"slices"
	"time"
)

const (
	moment = 50 * time.Millisecond   // allows for messages under way
	soon   = 1500 * time.Millisecond // allows for a retry after an outage, too
)

// A rule has to hold for every row, unless a limit in accepted says otherwise.
type rule struct {
	text  string
	holds func(*process) bool
}

var rules = []*rule{
	inPosition, noOverlap, toldFirst, toldAtOnce, freeAtOnce, freeInTTL, callReturns, stepsReturn, nothingLingers, noRevocation,
}

var inPosition = &rule{"the call holds or waits at the first step, as the row says", func(p *process) bool {
	return p.at(workBegan) < 0 == (p.position == holding) && p.at(callReturned, rivalIn) >= 0
}}

var noOverlap = &rule{"the rival stays out until the work has stopped", func(p *process) bool {
	return p.idle() <= p.at(rivalIn)
}}

var toldFirst = &rule{"the rival stays out until the work's context has ended", func(p *process) bool {
	return !p.happened(workBegan) || p.at(workTold) <= p.at(rivalIn)
}}

var toldAtOnce = &rule{"the work's context ends with the first ending", func(p *process) bool {
	return !p.happened(workBegan) || p.at(workTold) <= max(p.at(p.firstEnding()), p.at(workBegan))+moment
}}

var freeAtOnce = &rule{"the rival gets in once the name is given up", func(p *process) bool {
	return p.at(rivalIn) <= max(p.givenUp(), p.reachable(), p.turn())+soon
}}

var freeInTTL = &rule{"the rival gets in within a TTL", func(p *process) bool {
	// The session of a waiting call may outlive that call, and be renewed until the client is closed.
	lastRenewal := max(p.at(p.firstEnding()), p.idle(), p.reachable(), min(p.at(closeClient), settled))
	return p.at(rivalIn) <= lastRenewal+ttl+soon
}}

var callReturns = &rule{"the call returns in time", func(p *process) bool {
	// Until a step interrupts it, a call may wait for its turn and for etcd.
	uninterrupted := max(p.at(p.firstEnding()), p.idle(), p.reachable(), p.turn()) + soon
	patience := time.Second
	if p.owner == runLeader {
		patience = 5 * time.Second
	}
	interrupted := max(p.at(p.interruptions()...), p.idle()) + patience + moment
	return p.at(callReturned) <= min(uninterrupted, interrupted)
}}

var stepsReturn = &rule{"each step returns in time", func(p *process) bool {
	return !slices.ContainsFunc(p.steps, func(step event) bool { return p.at(step.returned()) > p.due(step)+moment })
}}

var nothingLingers = &rule{"nothing runs or sends after client.Close and the call", func(p *process) bool {
	return !p.has(closeClient) || !p.happened(stillRunning) && p.at(request) <= max(p.at(closeClient), p.at(callReturned))+moment
}}

var noRevocation = &rule{"client.Close revokes nothing", func(p *process) bool {
	return p.firstEnding() != closeClient || !p.happened(revocation)
}}

// idle returns the time from which no work runs.
func (p *process) idle() time.Duration {
	if !p.happened(workBegan) {
		return 0
	}
	return p.at(workStopped)
}

// givenUp returns the time at which the process has asked for its key to be deleted.
func (p *process) givenUp() time.Duration {
	switch {
	case !p.keeps || !p.happened(workBegan):
		return p.at(callReturned)
	case p.owner == lender && p.at(closeOwner, closeLate) < p.at(closeClient):
		return p.at(closeOwner, closeLate)
	case p.at(closeOwner) < p.at(closeClient) && p.before(closeOwner, p.signal()):
		return p.at(closeOwner)
	}
	return never
}

// reachable returns the time from which etcd responds to the process.
func (p *process) reachable() time.Duration {
	if p.etcd == present {
		return 0
	}
	return outage
}

// turn returns the time from which nobody is ahead of the call.
func (p *process) turn() time.Duration {
	if p.position == holding {
		return 0
	}
	return settled
}

// interruptions returns the steps after which the call has a second to return, even in an outage.
func (p *process) interruptions() []event {
	switch {
	case p.position == holding:
		return []event{cancelCall, closeClient}
	case p.owner == program: // its calls outlive an orphaned session
		return []event{cancelCall, closeClient, closeOwner, closeLate}
	}
	return []event{p.firstEnding()}
}

// due returns the time by which the step has to return.
func (p *process) due(step event) time.Duration {
	switch {
	case step == closeOwner && p.owner == locks:
		return max(p.at(step), p.reachable(), p.idle()) + soon
	case step == closeOwner:
		return max(p.at(step), p.reachable()) + soon
	case step == closeLate:
		return p.at(step) + time.Second/2
	}
	return p.at(step)
}
