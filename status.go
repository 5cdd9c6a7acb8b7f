package concurrency

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"example.com/etcd/concurrency/internal/perclient"
)

// LeaderStatus tells the rest of a program what [RunLeader] knows; see [WithStatus]. Its methods
// don't block, and work before and after RunLeader too. The zero value is ready to use and must not
// be copied afterwards.
type LeaderStatus struct {
	mu    sync.Mutex
	state leaderState
}

type leaderState struct {
	client   *perclient.State // nil unless RunLeader is running
	session  *Session         // nil between two campaigns
	queued   bool             // the session has joined the election
	failure  error            // why the last campaign or term ended
	term     context.Context  // the context of work; nil until the session leads
	self     Leader           // this process at the start of its latest term
	observed Leader
}

var (
	errNotRunning   = errors.New("concurrency: RunLeader is not running")
	errNotCandidate = errors.New("concurrency: not a candidate in the election")
)

// WithStatus makes [RunLeader] keep status up to date. RunLeader panics if another call is using it.
func WithStatus(status *LeaderStatus) LeaderOption {
	if status == nil {
		panic("concurrency: WithStatus: nil status")
	}
	return func(o *sessionOptions) { o.status = status }
}

// Leading reports whether work is running and its context is not canceled. Writes still need
// [Election.IsLeader].
func (s *LeaderStatus) Leading() bool { return s.load().leading() }

// Leader returns the last known leader, which may be this process, or the zero [Leader]. It may be
// out of date in an outage.
func (s *LeaderStatus) Leader() Leader {
	state := s.load()
	// The watch may lag behind the start and the end of this process's own term. The revision
	// alone does not identify the term, because a store that was wiped counts from the beginning.
	leading, observedSelf := state.leading(), state.observed.Rev == state.self.Rev && state.observed.Key == state.self.Key
	switch {
	case leading && !observedSelf:
		return state.self
	case !leading && observedSelf:
		return Leader{}
	}
	return state.observed
}

// Health returns nil if this process leads or is a candidate, and [Session.Health] is nil. Use it for
// readiness, not to restart the process: RunLeader recovers by itself.
func (s *LeaderStatus) Health() error {
	state := s.load()
	switch {
	case state.client == nil:
		return errNotRunning
	case state.session != nil && state.queued:
		return state.health()
	case state.failure != nil:
		return state.client.Conn.Explain(fmt.Errorf("%w: %w", errNotCandidate, state.failure))
	}
	return state.client.Conn.Explain(errNotCandidate)
}

func (s leaderState) leading() bool { return s.term != nil && s.term.Err() == nil }

// health is the health of a session that has joined the election.
func (s leaderState) health() error {
	// A deposed leader does not campaign again until its work has returned.
	if s.term != nil && !s.leading() {
		return fmt.Errorf("%w: %w", errNotCandidate, context.Cause(s.term))
	}
	return s.session.Health()
}

func (s *LeaderStatus) load() leaderState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

// update changes the state. It does nothing if s is nil, as it is without [WithStatus].
func (s *LeaderStatus) update(change func(*leaderState)) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.state)
}

func (s *LeaderStatus) start(client *perclient.State) {
	s.update(func(state *leaderState) {
		if state.client != nil {
			panic("concurrency: RunLeader: the LeaderStatus is in use by another call")
		}
		state.client = client
	})
}

func (s *LeaderStatus) stop() {
	s.update(func(state *leaderState) { *state = leaderState{} })
}

func (s *LeaderStatus) observe(leader Leader) {
	s.update(func(state *leaderState) { state.observed = leader })
}

func (s *LeaderStatus) opened(session *Session) {
	s.update(func(state *leaderState) { state.session, state.queued, state.term = session, false, nil })
}

func (s *LeaderStatus) joined() {
	s.update(func(state *leaderState) { state.queued = true })
}

func (s *LeaderStatus) elected(term context.Context, self Leader) {
	s.update(func(state *leaderState) { state.term, state.self = term, self })
}

func (s *LeaderStatus) ended(err error) {
	s.update(func(state *leaderState) { state.session, state.failure = nil, err })
}
