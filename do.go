package concurrency

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// do runs work while the handle holds the lock in the queue q.
func (o *ownership) do(ctx context.Context, q queue, work func(context.Context) error) error {
	return o.doWith(ctx, func(ctx context.Context) (*hold, error) {
		return o.acquire(ctx, &acquisition{queue: q, txn: q.lockJoin(), trace: q.traceRequested(ctx, false)})
	}, work)
}

// doWith runs work while the handle owns what acquire has acquired.
func (o *ownership) doWith(
	ctx context.Context, acquire func(context.Context) (*hold, error), work func(context.Context) error,
) error {
	if work == nil {
		panic("concurrency: nil function")
	}
	// Another Do of the handle would release the lock while this one still works.
	if !o.reserve() {
		return ErrHeld
	}
	defer o.unreserve()
	held, err := acquire(ctx)
	if err != nil {
		return leaseExpired(err)
	}
	release := func(loss error) error { return o.releaseAfter(ctx, held, loss) }
	return whileOwned(newWorkContext(ctx, o.context()), o.released, release, work)
}

// whileOwned runs work. After work has returned, it cancels ctx with the cause released, and then
// calls release with the cause for which the ownership had ended by then, or nil.
func whileOwned(ctx *workContext, released error, release func(loss error) error, work func(context.Context) error) (err error) {
	// Deferred, so that a panic in work is passed on after the release.
	defer func() {
		loss := ctx.end(released)
		failure := release(loss)
		if late, ok := failure.(unconfirmedRelease); ok {
			failure = late.error
			if loss == nil && err == nil {
				failure = fmt.Errorf("%w: %w", ErrNotReleased, failure)
			}
		}
		err = joinErrors(loss, err, failure)
	}()
	return work(ctx)
}

// unconfirmedRelease is the error of a release that has got no response.
type unconfirmedRelease struct{ error }

// releaseAfter releases the lock after work has returned. loss is why the ownership had ended
// before, or nil. Once ctx is done, it waits for the response for [cleanUpWait] at most.
func (o *ownership) releaseAfter(ctx context.Context, held *hold, loss error) error {
	bound, cancel := lingering(ctx)
	defer cancel()
	header, err := o.release(bound, held, afterWork)
	if errors.Is(loss, ErrSessionExpired) || err == ErrSessionExpired {
		// If the lease is gone too, Session.Ctx has to end before the caller gets the error.
		_ = o.queue.verifyLease(bound)
	}
	switch {
	case err == nil, err == ErrSessionExpired && loss != nil:
		return nil
	case header != nil:
		return ErrKeyDeleted // before the watch has noticed it
	case o.queue.lossCause() == ErrLeaseGone:
		return ErrLeaseGone // perhaps during the work
	case bound.Err() != nil:
		return unconfirmedRelease{ctx.Err()}
	case o.queue.lease().loss() != nil:
		return unconfirmedRelease{err}
	}
	return err
}

// lingering returns a context that is canceled shortly after ctx. A release is sent even if ctx is
// done, because others wait for it.
func lingering(ctx context.Context) (context.Context, context.CancelFunc) {
	if ctx.Done() == nil {
		return ctx, func() {}
	}
	bound, cancel := context.WithCancel(context.WithoutCancel(ctx))
	detach := context.AfterFunc(ctx, func() { time.AfterFunc(cleanUpWait, cancel) })
	return bound, func() {
		detach()
		cancel()
	}
}

// reserve begins a Do or Lead. It returns false if the handle owns already, or another one has not
// ended by unreserve.
func (o *ownership) reserve() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.busy || o.owns(o.held) {
		return false
	}
	o.busy = true
	return true
}

func (o *ownership) unreserve() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.busy = false
}
