package concurrency

import "example.com/etcd/concurrency/internal/candidacy"

// LeaderStatus tells the rest of a program what [RunLeader] knows; see [WithStatus]. Its methods
// don't block, and work before and after RunLeader too. The zero value is ready to use and must not
// be copied afterwards.
type LeaderStatus struct{ core candidacy.Status }

// WithStatus makes [RunLeader] keep status up to date. RunLeader panics if another call is using it.
func WithStatus(status *LeaderStatus) LeaderOption {
	if status == nil {
		panic("concurrency: WithStatus: nil status")
	}
	return func(o *sessionOptions) { o.status = &status.core }
}

// Leading reports whether work is running and its context is not canceled. Writes still need
// [Election.IsLeader].
func (s *LeaderStatus) Leading() bool { return s.core.Leading() }

// Leader returns the last known leader, which may be this process, or the zero [Leader]. It may be
// out of date in an outage.
func (s *LeaderStatus) Leader() Leader { return Leader(s.core.Leader()) }

// Health returns nil if this process leads or is a candidate, and [Session.Health] is nil. Use it for
// readiness, not to restart the process: RunLeader recovers by itself.
func (s *LeaderStatus) Health() error { return s.core.Health() }
