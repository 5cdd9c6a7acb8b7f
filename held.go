package concurrency

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	v3 "go.etcd.io/etcd/client/v3"
)

// Held is one acquisition of a lock of [Locks]. All methods may be called from any goroutine.
type Held struct {
	call    *lockCall
	session *keptSession
	hold    *hold
	owned   *ownedContext
	detach  func() bool // from the Close of the Locks

	once sync.Once
	err  error // of Release
}

// newHeld returns the Held for a hold whose ticket owned at the revision rev.
func newHeld(c *lockCall, s *keptSession, hold *hold, rev int64) *Held {
	h := &Held{call: c, session: s, hold: hold, owned: c.follow(hold.grant, rev)}
	h.detach = context.AfterFunc(c.locks.sessions.ctx, func() { h.owned.cancel(ErrClosed) })
	return h
}

// Ctx returns a context that is canceled when the work under the lock has to stop. Its
// [context.Cause] is [ErrClosed] after [Locks.Close], or one of those that [Mutex.Ctx] lists.
func (h *Held) Ctx() context.Context { return h.mustInit().owned }

// Token returns the fencing token. An exclusive holder's token is larger than the tokens of all
// earlier holders of the name, in this process and in others. A store that rejects smaller tokens
// than it has seen is protected from former holders. Locks with different names may have the same
// token. It does not change when the lock is lost or released.
func (h *Held) Token() int64 { return h.mustInit().hold.rev }

// Key returns the key in etcd by which the lock is or was held.
func (h *Held) Key() string { return h.mustInit().hold.key }

// IsOwner returns a comparison for transactions and [WithGuard] that is true only while the lock is
// held. It protects a write even if the lock was lost and the process has not noticed yet.
func (h *Held) IsOwner() v3.Cmp { return h.mustInit().hold.exists() }

// Release cancels [Held.Ctx] and releases the lock. It returns an error that wraps [ErrLockLost] and
// the cause if the lock is known to have been lost before, and nil otherwise. Further calls return
// the same result.
//
// Release waits for etcd's response until ctx is done, and for a second at most. Then the release
// continues in the background.
func (h *Held) Release(ctx context.Context) error {
	checkContext(ctx)
	h.mustInit().once.Do(func() {
		if loss := h.release(ctx); loss != nil {
			h.err = fmt.Errorf("%w: %.200q: %w", ErrLockLost, h.call.name, loss)
		}
	})
	return h.err
}

// release returns the cause for which the lock was lost, or nil.
func (h *Held) release(ctx context.Context) error {
	h.detach()
	loss := context.Cause(h.owned)
	if loss == ErrClosed { // which takes no lock away
		loss = context.Cause(h.session.ctx)
	}
	h.owned.end(ErrLockReleased)

	type result struct{ loss, err error }
	done := make(chan result, 1)
	go func() {
		loss, err := h.remove(context.WithoutCancel(ctx))
		done <- result{loss, err}
	}()
	defer h.session.users.Done() // after the hooks, for which Close waits
	timeout := time.NewTimer(responseWait)
	defer timeout.Stop()
	var r result
	select {
	case r = <-done:
	case <-ctx.Done():
		r.err = ctx.Err()
	case <-timeout.C:
		r.err = ErrNoAnswer
	}
	loss = cmp.Or(r.loss, loss)
	if trace := h.call.trace; loss != nil {
		trace.lost(loss)
	} else {
		trace.await(trace.released(ctx, r.err))
	}
	return loss
}

// remove deletes the ticket, and lets the next goroutine in. If a server has reported that the
// ticket or its lease is gone, remove returns the cause.
func (h *Held) remove(ctx context.Context) (loss, err error) {
	c := h.call
	defer c.locks.gates.leave(&c.place)
	c.locks.gates.advance(&c.place, releasing)
	c.slots().release(h.hold, true)
	trace := c.traceDeletion(h.hold.ticket)
	header, err := c.leave(ctx, h.hold, afterWork)
	trace.end(header != nil)
	if err == ErrSessionExpired && (header != nil || c.lossCause() == ErrLeaseGone) {
		ctx, cancel := context.WithTimeout(ctx, cleanUpWait)
		defer cancel()
		return c.verifiedLossCause(ctx), nil
	}
	return nil, err
}

func (h *Held) mustInit() *Held {
	if h == nil || h.call == nil {
		panic("concurrency: use of a Held that Locks did not return")
	}
	return h
}
