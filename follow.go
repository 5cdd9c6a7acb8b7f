package concurrency

import (
	"context"
	"sync/atomic"
	"time"
)

// watchDelay is how long a lock is held before its key is watched. Most work is done by then, and
// its release shows whether the key was deleted meanwhile.
const watchDelay = 50 * time.Millisecond

// ownedContext is canceled when the ownership by a grant ends.
type ownedContext struct {
	context.Context
	cancelSelf context.CancelCauseFunc
	work       atomic.Pointer[workContext] // the latest under this ownership, or nil
	queue      queue
	grant      *grant
	watched    atomic.Bool
	timer      *time.Timer // calls watch
}

// follow returns the context of the ownership by g, whose ticket existed at the revision rev.
func (q queue) follow(g *grant, rev int64) *ownedContext {
	c := &ownedContext{queue: q, grant: g}
	c.Context, c.cancelSelf = context.WithCancelCause(q.session.ctx)
	q.slots().attach(c)
	c.timer = time.AfterFunc(watchDelay, func() { c.watch(rev) })
	return c
}

// Err implements [context.Context]. A process that was paused may call it before any timer has run.
func (c *ownedContext) Err() error {
	if c.Context.Err() == nil {
		c.check()
	}
	return c.Context.Err()
}

func (c *ownedContext) check() {
	c.queue.lease().expire()
	if c.grant.over.Load() {
		c.cancel(c.queue.lossCause())
	}
}

func (c *ownedContext) cancel(cause error) {
	c.cancelSelf(cause)
	if work := c.work.Load(); work != nil {
		work.cancel(context.Cause(c.Context))
	}
}

// end cancels the context, and frees what follows the grant.
func (c *ownedContext) end(cause error) {
	c.timer.Stop()
	c.queue.slots().detach(c)
	c.cancel(cause)
}

// watchNow starts the watch without the delay.
func (c *ownedContext) watchNow() {
	if c.timer.Stop() {
		c.watch(0) // with the present, because a watch that begins in the past lags at first
	}
}

// watch watches the keys of the grant until the context is canceled. They existed at the revision
// rev, or 0 if that is unknown.
func (c *ownedContext) watch(rev int64) {
	if c.Context.Err() != nil {
		return
	}
	c.watched.Store(true)
	l := c.queue.lease()
	for _, t := range c.queue.tickets(c.grant.ticket) {
		stop := l.state.watches.OnDelete(l.client.Ctx(), l.patience(), t.key, t.rev, rev, func(deleted bool) {
			l.background(func(ctx context.Context) { c.notice(ctx, deleted) })
		})
		context.AfterFunc(c.Context, stop)
	}
}

// notice handles the news that a key was deleted, or that it can't be watched.
func (c *ownedContext) notice(ctx context.Context, deleted bool) {
	q, g := c.queue, c.grant
	if !deleted {
		read, _, err := q.read(ctx, q.ownParts(g.key), 0)
		if err != nil {
			c.cancel(err) // a process that may not read its key can't know whether it owns
			return
		}
		deleted = !q.among(g.ticket, read)
	}
	if deleted && !g.over.Load() {
		q.slots().forget(g)
		c.check()
		q.slots().traceLost(g, q.verifiedLossCause(ctx))
	}
}

// ended returns a context that has ended with the cause.
func ended(cause error) context.Context {
	ctx, cancel := context.WithCancelCause(context.Background())
	cancel(cause)
	return ctx
}
