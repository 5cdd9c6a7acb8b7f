package lease

import "context"

// Disclose records that somebody else may know the lease: the program has asked for its ID, has provided
// it, or has orphaned the session so that the lease lives on. That ends the work that Close has let go on.
func (l *Lease) Disclose() {
	if !l.disclosed.Swap(true) && l.Closed() {
		l.limitWork(false) // decides again, now that the lease may be handed on
	}
}

// Disclosed reports whether [Lease.Disclose] was called.
func (l *Lease) Disclosed() bool { return l.disclosed.Load() }

// MayBeHandedOn reports whether another client may have taken the lease over. While the session is open, the
// lease is its own.
func (l *Lease) MayBeHandedOn() bool { return l.disclosed.Load() && l.ctx.Err() != nil }

// UntilHandedOn returns a context that ends with ctx, and with the session if the lease may be handed on then.
func (l *Lease) UntilHandedOn(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	check := func() {
		if l.MayBeHandedOn() {
			cancel()
		}
	}
	check()
	stop := context.AfterFunc(l.ctx, check)
	return ctx, func() {
		stop()
		cancel()
	}
}
