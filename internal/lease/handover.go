package lease

import "context"

// Disclose records that somebody else may know the lease: the program has asked for its ID, has provided
// it, or has orphaned the session so that the lease lives on.
func (l *Lease) Disclose() {
	wasDisclosed := l.disclosed.Swap(true)
	if wasDisclosed {
		return
	}

	l.mu.Lock()
	if cancel := l.remainders.cancel; cancel != nil {
		cancel()
	}
	l.mu.Unlock()

	// CloseAndLetExpire has let the work go on only because nobody else knew the lease.
	if l.Closed() && l.MayBeHandedOn() {
		l.cancelWork()
	}
}

// Disclosed reports whether [Lease.Disclose] was called.
func (l *Lease) Disclosed() bool { return l.disclosed.Load() }

// MayBeHandedOn reports whether another client may have taken the lease over. While the session is open, the
// lease is its own.
func (l *Lease) MayBeHandedOn() bool {
	if !l.disclosed.Load() || l.ctx.Err() == nil {
		return false
	}
	return !l.closing.Load() // read last, because BeginClose sets it before it ends the session
}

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
