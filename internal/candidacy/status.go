package candidacy

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"example.com/etcd/concurrency/internal/errs"
	"example.com/etcd/concurrency/internal/lease"
	"example.com/etcd/concurrency/internal/lock"
	"example.com/etcd/concurrency/internal/observe"
	"example.com/etcd/concurrency/internal/perclient"
)

// Status is what a candidacy tells the rest of the program.
type Status struct {
	mu    sync.Mutex
	state leaderState
}

type leaderState struct {
	client   *perclient.State // nil unless RunLeader is running
	session  *lease.Lease     // nil between two campaigns
	queued   bool             // the session has joined the election
	failure  error            // why the last campaign or term ended
	term     context.Context  // the context of work; nil until the session leads
	working  bool             // the work has not returned
	self     observe.Leader   // this process at the start of its latest term
	observed observe.Leader
}

// ErrStillWorking is concurrency.ErrStillWorking.
var ErrStillWorking = errors.New("concurrency: the work has not returned, although its term is over")

var (
	errNotRunning   = errors.New("concurrency: RunLeader is not running")
	errNotCandidate = errors.New("concurrency: not a candidate in the election")
)

// Leading implements concurrency.LeaderStatus.Leading.
func (s *Status) Leading() bool { return s.load().leading() }

// Leader implements concurrency.LeaderStatus.Leader.
func (s *Status) Leader() observe.Leader {
	state := s.load()
	// The watch may lag behind the start and the end of this process's own term. The revision
	// alone does not identify the term, because a store that was wiped counts from the beginning.
	leading, observedSelf := state.leading(), state.observed.Rev == state.self.Rev && state.observed.Key == state.self.Key
	switch {
	case leading && !observedSelf:
		return state.self
	case !leading && observedSelf:
		return observe.Leader{}
	}
	return state.observed
}

// Health implements concurrency.LeaderStatus.Health.
func (s *Status) Health() error {
	state := s.load()
	if state.working && !state.leading() { // a deposed leader does not campaign again meanwhile, however healthy etcd is
		return notCandidate(fmt.Errorf("%w (it ended with: %w)", errs.Inner(ErrStillWorking), errs.Inner(state.endOfTerm())))
	}

	err := state.health()
	if errors.Is(err, ErrStillWorking) { // the work's error or a context's cause wraps the result of another call of Health
		return errors.New(err.Error())
	}
	return err
}

func notCandidate(reason error) error {
	return fmt.Errorf("%w: %w", errNotCandidate, errs.Inner(reason))
}

func (s leaderState) leading() bool { return s.term != nil && s.term.Err() == nil }

// health is the health of a candidate whose work doesn't hang.
func (s leaderState) health() error {
	joined := s.session != nil && s.queued
	switch {
	case s.client == nil:
		return errNotRunning
	case joined && (s.term == nil || s.leading()):
		return s.session.Health()
	case joined:
		return notCandidate(s.endOfTerm())
	case s.failure == nil:
		return s.client.Conn.Explain(errNotCandidate)
	case lease.TimedOut(s.failure):
		return notCandidate(s.client.Conn.Diagnose(s.failure))
	}
	return notCandidate(s.client.Conn.Explain(lock.DescribeLoss(s.failure)))
}

func (s leaderState) endOfTerm() error { return lock.DescribeLoss(context.Cause(s.term)) }

func (s *Status) load() leaderState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

// update changes the state. It does nothing if s is nil, as it is without WithStatus.
func (s *Status) update(change func(*leaderState)) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.state)
}

func (s *Status) start(client *perclient.State) {
	s.update(func(state *leaderState) {
		if state.client != nil {
			panic("concurrency: RunLeader: the LeaderStatus is in use by another call")
		}
		state.client = client
	})
}

func (s *Status) stop() {
	s.update(func(state *leaderState) { *state = leaderState{} })
}

func (s *Status) observe(leader observe.Leader) {
	s.update(func(state *leaderState) { state.observed = leader })
}

func (s *Status) opened(session *lease.Lease) {
	s.update(func(state *leaderState) {
		state.session, state.queued, state.term = session, false, nil
		if lease.TimedOut(state.failure) { // that is over
			state.failure = nil
		}
	})
}

// Joined is called when the candidate has a place in the queue.
func (s *Status) Joined() {
	s.update(func(state *leaderState) { state.queued = true })
}

func (s *Status) elected(term context.Context, self observe.Leader) {
	s.update(func(state *leaderState) { state.term, state.working, state.self = term, true, self })
}

func (s *Status) workReturned() {
	s.update(func(state *leaderState) { state.working = false })
}

func (s *Status) ended(err error) {
	s.update(func(state *leaderState) { state.session, state.failure = nil, err })
}
