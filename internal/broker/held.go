package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/hooks"
	"example.com/etcd/concurrency/internal/lock"
	"example.com/etcd/concurrency/internal/retry"
)

// Held is a call that has got the lock.
type Held struct {
	call

	once   sync.Once
	result error // of Release
}

// Ctx is canceled when the work has to stop.
func (h *Held) Ctx() *contexts.Checked { return h.heldCtx.Load() }

// Ticket returns the ticket by which the lock is or was held.
func (h *Held) Ticket() lock.Ticket { return h.place.progress.Ticket }

// Release releases the lock. Further calls return the same result.
func (h *Held) Release(ctx context.Context) error {
	h.once.Do(func() {
		defer h.place.session.unuse() // after the hooks, for which Close waits
		released, loss := h.release(ctx)
		if h.trace.Await(released); loss == lock.ErrKeyDeleted {
			loss = errKeyDeleted
		}
		if loss != nil {
			h.result = fmt.Errorf("%w: %.200q: %w", ErrLockLost, h.name, loss)
		}
	})
	return h.result
}

// release deletes the ticket and lets the next call in. It returns the event that reports the
// release, or the cause for which the lock was lost.
func (h *Held) release(ctx context.Context) (released *hooks.Pending, loss error) {
	b, s := h.broker, h.place.session
	h.trace.Unblock()
	if loss = context.Cause(h.Ctx()); errors.Is(loss, ErrClosed) { // Close cancels the work, but the lock is still held
		loss = context.Cause(s.Lease().Ctx())
	}
	h.Ctx().Cancel(lock.ErrLockReleased)

	var successor *place
	handOver := loss == nil && ctx.Err() == nil && !contexts.HasMetadata(ctx)
	b.update(h.scheduler, func() { successor = h.scheduler.beginRelease(&h.call, handOver) })
	if successor != nil {
		s.use()
		successor.session, successor.entry = s, s.NewEntry(h.name, h.Rule)
	}

	wait, cancel := context.WithTimeout(ctx, responseWait)
	defer cancel()
	var found, err error
	if deadline, _ := wait.Deadline(); b.latency.bound() < time.Until(deadline) {
		defer h.endRelease(successor)
		found, err = h.deleteTicket(wait, successor)
	} else {
		reported := make(chan struct{})
		defer close(reported)
		found, err = h.deleteSlowly(wait, successor, reported)
	}
	if loss = cmp.Or(found, loss); loss != nil {
		h.trace.Lost(loss)
		return nil, loss
	}
	if err != nil && wait.Err() != nil {
		err = cmp.Or(ctx.Err(), retry.ErrNoAnswer)
	}
	return h.trace.Released(ctx, err), nil
}

// endRelease lets the next call in. The release is reported first, or a trace would show two holders.
func (h *Held) endRelease(successor *place) {
	h.broker.update(h.scheduler, func() {
		owns := successor != nil && successor.entry.Owns() && successor.entry.CheckSession() == nil
		if owns {
			successor.noteProgress()
		}
		h.scheduler.endRelease(successor, owns)
	})
}

// deleteTicket deletes the ticket, and joins with the successor if that is not nil. If ctx is done
// first, a cleanup takes over. See [lock.Entry.Release] for the results.
func (h *Held) deleteTicket(ctx context.Context, successor *place) (loss, err error) {
	var next *lock.Entry
	if successor != nil {
		next = successor.entry
	}
	return h.place.entry.Release(ctx, next)
}

// deleteSlowly is deleteTicket for a server that may need longer than the caller waits. When ctx is
// done, the request stays in flight until it counts as stuck. Canceling it would gain nothing, because
// the server would carry out both it and its repetition. It calls endRelease when the request has ended
// and reported is closed.
func (h *Held) deleteSlowly(ctx context.Context, successor *place, reported <-chan struct{}) (loss, err error) {
	type result struct{ loss, err error }
	done, s := make(chan result), h.place.session
	s.use()
	go func() {
		defer s.unuse()
		request, cancel := context.WithTimeout(context.WithoutCancel(ctx), h.broker.latency.timeout())
		defer cancel()
		var r result
		r.err = catchPanic(func() (err error) {
			r.loss, err = h.deleteTicket(request, successor)
			return err
		})
		select {
		case done <- r:
		case <-ctx.Done():
			repanic(r.err) // no call is left to receive it
		}
		<-reported
		h.endRelease(successor)
	}()
	select {
	case r := <-done:
		repanic(r.err)
		return r.loss, r.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
