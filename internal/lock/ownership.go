package lock

import (
	"context"
	"sync/atomic"
	"time"

	"example.com/etcd/concurrency/internal/contexts"
)

// watchDelay is how long a lock is held before its key is watched. Most work is done by then, and
// its release shows whether the key was deleted meanwhile.
const watchDelay = 50 * time.Millisecond

// ownership has the context that is canceled when the ownership by a grant ends.
type ownership struct {
	ctx     *contexts.Checked
	queue   queue
	grant   *grant
	watched atomic.Bool
	timer   *time.Timer // calls watch
}

// follow returns the ownership by g, whose ticket existed at the revision rev.
func (q queue) follow(g *grant, rev int64) *ownership {
	o := &ownership{queue: q, grant: g}
	o.ctx = contexts.WithCheck(q.lease().Ctx(), o.check)
	q.slots().attach(o)
	o.timer = time.AfterFunc(watchDelay, func() { o.watch(rev) })
	return o
}

func (o *ownership) check() {
	o.queue.lease().EndIfExpired()
	if o.grant.over.Load() {
		o.ctx.Cancel(o.queue.lossCause())
	}
}

// end cancels the context, and frees what follows the grant.
func (o *ownership) end(cause error) {
	o.timer.Stop()
	o.queue.slots().detach(o)
	o.ctx.Cancel(cause)
}

// watchNow starts the watch without the delay.
func (o *ownership) watchNow() {
	if o.timer.Stop() {
		o.watch(0) // with the present, because a watch that begins in the past lags at first
	}
}

// watch watches the keys of the grant until the context is canceled. They existed at the revision
// rev, or 0 if that is unknown.
func (o *ownership) watch(rev int64) {
	if o.ctx.Err() != nil {
		return
	}
	o.watched.Store(true)
	l := o.queue.lease()
	for _, t := range o.queue.tickets(o.grant.Ticket) {
		stop := l.Watches().OnDelete(l.Client().Ctx(), l.FailoverTimeout(), t.Key, t.Rev, rev, func(deleted bool) {
			l.Go(func(ctx context.Context) { o.notice(ctx, deleted) })
		})
		context.AfterFunc(o.ctx, stop)
	}
}

// notice handles the news that a key was deleted, or that it can't be watched.
func (o *ownership) notice(ctx context.Context, deleted bool) {
	q, g := o.queue, o.grant
	if !deleted {
		read, _, err := q.read(ctx, q.ownParts(g.Key), 0)
		if err != nil {
			o.ctx.Cancel(err) // a process that may not read its key can't know whether it owns
			return
		}
		deleted = !q.among(g.Ticket, read)
	}
	if deleted && !g.over.Load() {
		q.slots().forget(g)
		o.check()
		q.slots().traceLost(g, q.verifiedLossCause(ctx))
	}
}
