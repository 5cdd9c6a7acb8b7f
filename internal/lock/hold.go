package lock

import "example.com/etcd/concurrency/internal/contexts"

// A hold is the ref of a [Handle], with the context that ends with it. The mutex of the handle guards it.
//
// It is empty at first, active after an acquisition, and releasing from the call of Unlock until that needs no
// repetition. A loss that is noticed in the background cancels the context but leaves the hold active, so that Unlock has
// a key to delete. Only [Handle.owns] says whether the lock is still owned.
type hold struct {
	ref       *ref // nil if the hold is empty
	releasing bool

	ctx     *contexts.Checked // nil until somebody asks for it, because it costs a watch
	watcher *lossWatcher      // cancels ctx at a loss; nil if the handle has ended ctx itself
}

// active reports whether there is a ref whose release has not begun.
func (h *hold) active() bool { return h.ref != nil && !h.releasing }

// context returns the context of an active hold, whose ticket existed at the revision rev.
func (h *hold) context(p participant, rev int64) *contexts.Checked {
	if h.ctx != nil {
		return h.ctx
	}

	if h.ref.ended.Load() {
		h.ctx = contexts.Ended(p.lossCause())
	} else {
		h.watcher = p.watchForLoss(h.ref.heldTicket, h.ref, rev)
		h.ctx = h.watcher.ctx
	}
	return h.ctx
}

// unwatched reports whether somebody relies on the context, although its watch has not begun yet.
func (h *hold) unwatched() bool { return h.watcher != nil && !h.watcher.watching.Load() }

// beginRelease ends the context with the cause. The ref stays, so that a release that fails can be repeated.
func (h *hold) beginRelease(cause error) {
	h.endContext(cause)
	h.releasing = true
}

// replace makes the hold active with the ref, or empty if that is nil.
func (h *hold) replace(p participant, next *ref) {
	if h.ctx != nil && !h.contextCovers(next) {
		h.endContext(p.lossCause()) // a release would have ended it before
		h.ctx = nil
	}
	h.ref = next
	h.releasing = false
}

// contextCovers reports whether the context can go on for the next ref, as when a handle locks what it holds already.
func (h *hold) contextCovers(next *ref) bool {
	if next == nil || h.watcher == nil {
		return false
	}
	// A refused read ends the context, but leaves the ticket, which a later call can prove to own again.
	return next.heldTicket == h.ref.heldTicket && h.ctx.Err() == nil
}

// endContext ends the context that was given out, if there is one.
func (h *hold) endContext(cause error) {
	if h.watcher != nil {
		h.watcher.stop(cause)
		h.watcher = nil
	}
}
