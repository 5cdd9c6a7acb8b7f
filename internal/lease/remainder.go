package lease

import (
	"context"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/retry"
)

// A Remainder is the part of some work that has to be done even after Close; see [Lease.finishLater]. It calls no hook, and
// returns false if ctx has cut it short.
type Remainder = func(ctx context.Context) (done bool)

// remainders is the state of a lease's Remainders.
type remainders struct {
	waiting []Remainder     // for [Lease.finishLater]
	ctx     context.Context // of those that run; nil before finishLater
	cancel  context.CancelFunc
}

// AfterClose leaves remainders to [Lease.finishLater]. They are kept until then, so the session has to have ended.
func (l *Lease) AfterClose(rest ...Remainder) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.leaveLocked(rest)
}

// finishLater lets the remainders of the work run, now and from now on, unless the lease is gone.
//
// A lease doesn't expire while etcd is down, and gets a new TTL when etcd is back. The keys of released locks would block
// others for that long. A revocation would free them too, but also the keys that were held at Close, and anybody can read the
// lease from such a key and continue with it. A disclosed lease is left alone, and [Lease.Disclose] stops the remainders.
func (l *Lease) finishLater() {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := &l.remainders
	if r.ctx == nil {
		r.ctx, r.cancel = context.WithCancel(context.Background())
	}
	if l.Gone() || l.Disclosed() {
		r.cancel()
	}
	l.leaveLocked(r.waiting)
	r.waiting = nil
}

// leaveLocked starts the remainders, or keeps them until finishLater is called.
func (l *Lease) leaveLocked(rest []Remainder) {
	switch r := &l.remainders; {
	case r.ctx == nil:
		r.waiting = append(r.waiting, rest...)
	case r.ctx.Err() == nil && l.Conn().Ctx().Err() == nil:
		for _, remainder := range rest {
			go l.finish(r.ctx, remainder)
		}
	}
}

// finish calls r once etcd responds, until r is done, the lease is gone, ctx is done or the client is closed.
func (l *Lease) finish(ctx context.Context, r Remainder) {
	ctx, stop := contexts.Join(ctx, l.Conn().Ctx())
	defer stop()
	readCtx := contexts.WithValuesOf(ctx, l.parent) // the values of Config.Ctx may include the program's credentials

	// Wait for etcd with a read. A write could be held up in a frozen member, and be applied after Disclose. The read also
	// ends the loop once the lease has expired, in case only writes fail.
	for done := false; !done; {
		status, err := retry.Call(readCtx, l.shared.Policy(l.FailoverTimeout(), nil), l.timeToLive)
		if err != nil || status.fromDouble {
			return
		}
		bound, cancel := contexts.WithTimeout(ctx, l.TTL())
		done = r(bound)
		cancel()
	}
}
