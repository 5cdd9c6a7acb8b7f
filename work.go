package concurrency

import (
	"cmp"
	"context"
	"sync"
)

// workContext is the context of work under a lock. It is canceled with the context of the call, and
// with the context of the ownership.
type workContext struct {
	context.Context
	cancel context.CancelCauseFunc
	owned  context.Context
	detach func() bool // from the session; nil if owned had ended from the start

	ending sync.Once
	loss   error
}

// newWorkContext returns the context for work under owned, which is an [ownedContext] without other
// work, or has ended.
func newWorkContext(ctx, owned context.Context) *workContext {
	c := &workContext{owned: owned}
	c.Context, c.cancel = context.WithCancelCause(ctx)
	if o, ok := owned.(*ownedContext); ok {
		// An AfterFunc on o would allocate a channel and a map for each lock.
		o.work.Store(c)
		session := o.queue.session.ctx
		c.detach = context.AfterFunc(session, func() { o.cancel(context.Cause(session)) })
	}
	c.check()
	return c
}

// Err implements [context.Context]. It finds a loss even if no timer has run yet.
func (c *workContext) Err() error {
	if c.Context.Err() == nil {
		c.check()
	}
	return c.Context.Err()
}

func (c *workContext) check() {
	if c.owned.Err() != nil {
		c.cancel(context.Cause(c.owned))
	}
}

// end cancels the context after the work has returned. It returns the cause for which the ownership
// had ended by then, or nil.
func (c *workContext) end(released error) (loss error) {
	c.ending.Do(func() { c.stop(released) })
	return c.loss
}

// interrupt cancels the context because the lock is released while the work still runs.
func (c *workContext) interrupt(released error) {
	c.ending.Do(func() {
		c.stop(released)
		c.loss = cmp.Or(c.loss, released)
	})
}

func (c *workContext) stop(released error) {
	if c.detach != nil {
		c.detach()
	}
	if c.owned.Err() != nil {
		c.loss = context.Cause(c.owned)
	}
	c.cancel(cmp.Or(c.loss, released))
}
