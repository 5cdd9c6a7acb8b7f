package lock

import (
	"context"
	"errors"

	"example.com/etcd/concurrency/internal/lease"
)

// As with upstream, Unlock and Resign take a handle out of the queue, even while a Lock or Campaign of it is waiting.

// waitingCalls holds the calls of one handle that a release cancels and waits for.
type waitingCalls struct {
	cancels map[*lockCall]context.CancelCauseFunc
	done    chan struct{} // closed when all have returned
}

// errWithdrawn is the cause with which a release cancels them.
var errWithdrawn = errors.New("concurrency: withdrawn")

// addWaiting lets a release cancel the call, until remove is called.
func (h *Handle) addWaiting(call *lockCall, cancel context.CancelCauseFunc) (remove func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.waiting == nil {
		h.waiting = &waitingCalls{map[*lockCall]context.CancelCauseFunc{}, make(chan struct{})}
	}
	w := h.waiting
	w.cancels[call] = cancel
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		delete(w.cancels, call)
		if len(w.cancels) > 0 {
			return
		}
		close(w.done)
		if h.waiting == w {
			h.waiting = nil
		}
	}
}

// withdrawOnceWaiting returns the context for a call of Lock, which has to call end before it returns. Unlock leaves the call
// alone until it waits. Before then it may be about to find that another goroutine holds the lock, whose Unlock that is.
func (h *Handle) withdrawOnceWaiting(ctx context.Context, call *lockCall) (_ context.Context, end func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	var remove func()
	call.onWait = func() {
		if remove == nil {
			remove = h.addWaiting(call, cancel)
		}
	}
	return ctx, func() {
		cancel(nil)
		if remove != nil {
			remove()
		}
	}
}

// withdraw cancels the waiting calls, and reports whether there were any. A call may get the lock before it notices, so
// withdraw waits until each has returned. The release then finds what it has to release.
func (h *Handle) withdraw() bool {
	h.mu.Lock()
	w := h.waiting
	if w == nil {
		h.mu.Unlock()
		return false
	}
	h.waiting = nil
	for _, cancel := range w.cancels {
		cancel(errWithdrawn)
	}
	h.mu.Unlock()
	<-w.done
	return true
}

// awaitWithdrawal returns when the key of the withdrawn calls is gone. They have waited only [CleanupWait] for that.
func (h *Handle) awaitWithdrawal(ctx context.Context) error {
	err := h.participant().deleteAfterFailure(ctx)
	if err == lease.ErrSessionExpired { // the key ends with the session
		return nil
	}
	return err
}
