package lock

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	v3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/hooks"
	"example.com/etcd/concurrency/internal/lease"
	"example.com/etcd/concurrency/internal/perclient"
	"example.com/etcd/concurrency/internal/rawclient"
	"example.com/etcd/concurrency/internal/retry"
)

// A Lineage is the state behind a concurrency.Session: a [Session] for each lease that it has had. It outlives a lease, for the
// calls that wait out an outage, and decides whether they get a new one. Other packages reach a lease only by pinning it, so they
// can't rely on one that is replaced later.
//
// After an outage, upstream's Campaign returns nil without a key. The program's loop then finds Done closed, and starts over.
// An error would make many loops quit, or repeat the call for ever, and a nil has to be true. That takes a new lease.
//
// The rule is that a lease is replaced only while the program can't tell. So whatever lets the program rely on the lease, or
// notice its end, has to pin it first: holding a ticket, asking for the ID, the deadline or the end, and a
// call that fails because the lease is lost.
//
// Each lease has a Session of its own, which never changes. A call and its cleanups thus can't mix up two leases.
type Lineage struct{ first Session }

// lineage is the part of a [Lineage] that changes, which all its copies and Sessions share. Only [OpenSession] creates one.
// Locks and RunLeader open a new session instead of replacing a lease, so theirs is nil.
type lineage struct {
	client *v3.Client
	conn   *retry.Client
	config lease.Config

	dismissed context.Context // is canceled when the program closes or orphans the session
	dismiss   context.CancelFunc
	replacing chan struct{} // full during [lineage.replace], so that the calls of a session ask for one lease between them

	mu     sync.Mutex // guards pinned, and the writes of latest
	pinned bool
	latest atomic.Pointer[Session]
}

// OpenSession implements concurrency.NewSession. ctx is derived from config.Ctx, and limits only the wait for the first lease.
func OpenSession(ctx context.Context, client *v3.Client, config lease.Config, identity string) (Lineage, error) {
	first, err := lease.Await(ctx, client, config)
	if err != nil {
		// Await doesn't report the end of ctx. But a loop with a short timeout would otherwise fail for ever without saying why.
		if err == ctx.Err() && config.Ctx.Err() == nil {
			config.Trace.OpenFailed(perclient.Of(client).Conn.Diagnose(err))
		}
		return Lineage{}, err
	}

	// The program knows a lease that it has passed to WithLease.
	l := &lineage{client: client, conn: first.Conn(), config: config, replacing: make(chan struct{}, 1), pinned: first.Disclosed()}
	l.dismissed, l.dismiss = context.WithCancel(context.Background())
	s := l.newSession(first, identity)
	l.latest.Store(s)
	return s.Lineage(), nil
}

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
	case l.first.lineage == nil:
		return &l.first
	}
	return l.first.lineage.latest.Load()
}

// Pin returns the Session of the latest lease, which is never replaced afterwards. l may be nil too.
func (l *Lineage) Pin() *Session {
	if l != nil {
		l.first.lineage.pin()
	}
	return l.current()
}

// Dismiss ends the calls that wait out an outage, and returns the pinned lease, which the caller closes or orphans.
func (l *Lineage) Dismiss() *lease.Lease {
	s := l.Pin()
	if s.lineage != nil {
		s.lineage.dismiss()
	}
	return s.Lease()
}

func (l *lineage) newSession(next *lease.Lease, identity string) *Session {
	s := NewSession(next, identity)
	s.lineage = l
	return s
}

// pin rules out that the latest lease is replaced. It does nothing if l is nil.
func (l *lineage) pin() {
	if l != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.pinned = true
	}
}

// pinIfUsable pins the lease of s for a call that is about to hold a ticket, or returns the error of [lease.Lease.Err].
func (s *Session) pinIfUsable() error {
	if err := s.lease.Err(); err != nil {
		return err // without pinning, because the call may go on with a new lease
	}

	// Only a lost lease is replaced. So if this one is still usable after pin, it is the one that was pinned.
	s.lineage.pin()
	return s.lease.Err()
}

// replace gives the session a new lease in place of a lost one, unless that is pinned or replaced already. It gives up if ctx
// is done, or after a permanent error.
func (l *lineage) replace(ctx context.Context, lost *Session) {
	select {
	case l.replacing <- struct{}{}:
		defer func() { <-l.replacing }()
	case <-ctx.Done():
		return
	}
	if !l.mayReplace(lost) {
		return
	}

	// The lease belongs to the session, so its requests carry the values of the session's context, and not the call's.
	ctx, stop := contexts.Join(l.config.Ctx, ctx)
	defer stop()

	// Revoke first, because Close revokes only the latest lease. If etcd refuses, the cleanups delete its keys.
	_ = lost.lease.Revoke(ctx)
	granted, err := lease.Await(ctx, l.client, l.config)
	if err != nil {
		return
	}

	installed := l.install(l.newSession(granted, lost.identity))
	if !installed { // the program has seen the session end meanwhile
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), CleanupWait)
		defer cancel()
		granted.BeginClose()    // CloseAndRevoke would wait for the hooks without a limit
		_ = granted.Revoke(ctx) // or else it expires, without keys
		return
	}
	rawclient.Logger(l.client).Info("concurrency: a waiting session has got a new lease, because no renewal was answered in time",
		zap.String("lease", HexID(granted.ID())), zap.String("former", lost.hexID))
}

func (l *lineage) mayReplace(s *Session) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return !l.pinned && l.latest.Load() == s
}

// install makes s the latest Session unless the former one is pinned, and reports whether it has.
func (l *lineage) install(s *Session) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.pinned {
		l.latest.Store(s)
	}
	return !l.pinned
}

// whileWanted returns a context that is derived from ctx, and also ends when the program ends the session in any way.
func (l *lineage) whileWanted(ctx context.Context) (context.Context, context.CancelFunc) {
	return contexts.JoinAll(ctx, l.dismissed, l.config.Ctx, l.conn.Ctx(), l.conn.LeaseCtx())
}
