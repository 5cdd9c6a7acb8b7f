package lock

import (
	"time"

	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/hooks"
	"example.com/etcd/concurrency/internal/lease"
	"example.com/etcd/concurrency/internal/retry"
)

// A Lineage is the state behind a concurrency.Session: a [Session] for each lease that it has had; see [origin]. Other packages
// reach a lease only by pinning it, so they can't rely on one that is replaced later.
type Lineage struct{ first Session }

// Lineage returns the lineage that begins with s.
func (s *Session) Lineage() Lineage { return Lineage{*s} }

// IsZero reports whether l has never had a lease.
func (l *Lineage) IsZero() bool { return l.first.lease == nil }

// Settings is what all leases of a [Lineage] have in common.
type Settings interface {
	Client() *v3.Client
	Conn() *retry.Client
	TTL() time.Duration
	FailoverTimeout() time.Duration
	Trace() *hooks.Tracer // its events name the first lease
}

// Settings panics as [Session.Lease] does.
func (l *Lineage) Settings() Settings { return l.first.Lease() }

// current returns the Session of the latest lease, which may still be replaced. It returns nil for the nil of a zero handle.
func (l *Lineage) current() *Session {
	switch {
	case l == nil:
		return nil
	case l.first.origin == nil:
		return &l.first
	}
	return l.first.origin.latest.Load()
}

// Pin returns the Session of the latest lease, which is never replaced afterwards. l may be nil too.
func (l *Lineage) Pin() *Session {
	if l != nil {
		l.first.origin.pin()
	}
	return l.current()
}

// Dismiss ends the calls that wait out an outage, and returns the pinned lease, which the caller closes or orphans.
func (l *Lineage) Dismiss() *lease.Lease {
	s := l.Pin()
	if s.origin != nil {
		s.origin.dismiss()
	}
	return s.Lease()
}
