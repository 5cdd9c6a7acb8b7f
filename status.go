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

// Leading reports whether the leader's work is running and its context is not canceled. You still need
// to guard writes with [Election.IsLeader].
func (s *LeaderStatus) Leading() bool { return s.engine().Leading() }

// Leader returns the last known leader, which may be this process. If no leader is known, it returns
// the zero [Leader]. The result may be out of date in an outage.
//
// A leader that has crashed remains the leader until its lease expires. So a process that restarts on
// the same address may find its own address here for up to a TTL, while Leading is false and Health is
// nil. If you forward requests to the leader, forward each at most once, as the example does.
func (s *LeaderStatus) Leader() Leader { return Leader(s.engine().Leader()) }

// Health returns nil if this process is the leader or a candidate and has a healthy session; see
// [Session.Health]. Use it for readiness checks. During a backoff, the process is not a candidate. Health
// then returns an error, which includes the error that has caused the backoff, if any.
//
// From the moment at which the work's context is canceled until the work returns, the error wraps
// [ErrStillWorking]. A liveness check should fail only for that error, and only if it lasts longer than
// the work needs to stop. RunLeader recovers from an outage by itself.
func (s *LeaderStatus) Health() error { return s.engine().Health() }

func (s *LeaderStatus) engine() *candidacy.Status {
	if s == nil {
		panic("concurrency: use of a nil *LeaderStatus")
	}
	return &s.core
}
