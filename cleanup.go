package concurrency

import (
	"context"
	"sync"
	"time"

	"example.com/etcd/concurrency/internal/retry"
)

// A key that no handle wants blocks everybody behind it until the lease ends. Such a key can remain
// in three cases:
//
//   - An acquisition fails after its key was created, or a release fails. [queue.clean] deletes the key.
//   - An acquisition ends before its join has a response, and the join is applied later. [lateJoins] finds the key.
//   - A process ends, and another one continues with its lease. [queue.deleteInherited] deletes the key.

// cleanUpWait is how long a call that has failed waits for its clean-up. It usually leaves no key
// behind when it returns, and still returns within a second.
const cleanUpWait = 500 * time.Millisecond

// enter is called when an acquisition begins.
func (a *acquisition) enter() { a.slots().enter(a.txn.key, !a.txn.onlyIfFree) }

// exit is called when an acquisition with the ticket t has ended. It starts a clean-up if that is
// necessary, and waits for it for a moment if the acquisition has failed.
func (a *acquisition) exit(t ticket, err error) {
	if !a.slots().exit(a.txn.key, !a.txn.onlyIfFree, err != nil && t != ticket{}) {
		return
	}
	if cleaned := a.clean(ticket{a.txn.key, t.rev}); err != nil {
		select {
		case <-cleaned:
		case <-a.hurry:
		case <-time.After(cleanUpWait):
		}
	}
}

// clean deletes the ticket in the background if no handle wants it. It tries until it succeeds or
// the lease is lost. The caller has counted the clean-up in the slot. The channel is closed after
// the first success.
func (q queue) clean(t ticket) <-chan struct{} {
	l, cleaned := q.lease(), make(chan struct{})
	ended := l.background(func(ctx context.Context) {
		settle := sync.OnceFunc(func() { close(cleaned) })
		defer settle()
		trace := q.traceDeletion(t)
		defer trace.end(false)
		for n := 0; l.loss() == nil; n++ {
			err := q.deleteUnwanted(ctx, t)
			if err == nil {
				settle()
			} else if l.ctx.Err() != nil {
				// An orphaned session is not renewed, so nothing else notices the end of its lease.
				_ = q.verifyLease(ctx)
			}
			if err != nil {
				trace.failed(err)
			}
			if q.slots().endCleanup(t.key, err) {
				trace.end(err == nil)
				return
			}
			if err != nil {
				retry.Sleep(ctx, retry.Jitter(min(l.clock.ttl, 50*time.Millisecond<<min(n, 6))))
			}
			t.rev = 0 // another ticket may exist by now
		}
	})
	select {
	case <-ended: // at once if the session was closed
		return ended
	default:
		return cleaned
	}
}

// cleanIfUnwanted is like clean, for a ticket that was just read. It returns nil if a handle wants
// the ticket.
func (q queue) cleanIfUnwanted(t ticket) (cleaned <-chan struct{}) {
	if !q.slots().beginCleanupOf(t) {
		return nil
	}
	return q.clean(t)
}

// deleteUnwanted deletes the ticket if no handle wants it. If the ticket has no revision, it reads
// the key first.
func (q queue) deleteUnwanted(ctx context.Context, t ticket) (err error) {
	inherited := false
	if t.rev == 0 {
		if t, err = q.find(ctx, t.key); err != nil || t == (ticket{}) {
			return err
		}
		// The session did not create this ticket. Somebody who used the lease before may own by it, such as a
		// client of etcd's lock service.
		inherited = t.rev <= q.lease().since
	}
	if inherited && !q.slots().isDeleting(t) || !q.slots().markDeletingIfUnwanted(t) {
		return nil
	}
	header, err := q.remove(ctx, t, q.slots().deletionsOf(t))
	if err != ErrSessionExpired {
		return err
	}
	if header == nil {
		q.removeAfterLoss(ctx, t)
	}
	return nil
}
