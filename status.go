package concurrency

import "example.com/etcd/concurrency/internal/candidacy"

// LeaderStatus exposes the state of a [RunLeader] call to the rest of the program; see [WithStatus].
// Its methods do not block, and may also be called before RunLeader starts and after it returns. The
// zero value is ready to use. A LeaderStatus must not be copied after first use.
type LeaderStatus struct{ core candidacy.Status }

// WithStatus makes [RunLeader] keep status up to date. RunLeader panics if another RunLeader call is
// using the same status.
func WithStatus(status *LeaderStatus) LeaderOption {
	if status == nil {
		panic("concurrency: WithStatus: nil status")
	}
	return leaderOption("WithStatus", func(o *leaderOptions) { o.status = &status.core })
}

// Leading reports whether this process is running the leader's work, and the work's context is still
// live. You still need to guard writes with [Election.IsLeader].
func (s *LeaderStatus) Leading() bool { return s.engine().Leading() }

// Leader returns the last known leader, which may be this process. If no leader is known, it returns the
// zero [Leader]. The result may be out of date in an outage.
//
// A crashed leader remains the leader until its lease expires. So for up to a TTL, a restarted process
// may find its own address here while Leading is false and Health is nil. If you forward requests to the
// leader, never forward one that was already forwarded. Otherwise the restarted process would send it
// to itself in a loop.
func (s *LeaderStatus) Leader() Leader { return Leader(s.engine().Leader()) }

// Health returns nil if this process is the leader or a candidate, and its session is healthy (see
// [Session.Health]). Use it for readiness checks. While RunLeader backs off between campaigns, Health
// returns an error. If a failure caused the backoff, the error includes it.
//
// If the work keeps running after its context was canceled, Health returns an error that wraps
// [ErrStillWorking]. A liveness check should fail only if that error lasts longer than the work needs to
// stop. It should ignore other errors, because RunLeader recovers from an outage by itself.
func (s *LeaderStatus) Health() error { return s.engine().Health() }

func (s *LeaderStatus) engine() *candidacy.Status {
	if s == nil {
		panic("concurrency: use of a nil *LeaderStatus")
	}
	return &s.core
}
