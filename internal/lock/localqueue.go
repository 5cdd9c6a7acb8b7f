package lock

import (
	"context"
	"slices"
	"sync"
	"time"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/hooks"
)

// localQueues has, for each lock, the goroutines of a session that want it. Only the first one
// waits for the lock in etcd, holds it, or releases it.
type localQueues struct {
	mu        sync.Mutex               // guards the fields below and the calls; never held across a request
	of        map[string][]*localCall  // by prefix; no queue is empty
	durations map[string]time.Duration // of the latest release, by prefix
}

// maxDurations bounds the memory for names that are not used again. A lock whose duration was
// forgotten is released once instead of being passed on.
const maxDurations = 1024

func newLocalQueues() localQueues {
	return localQueues{of: map[string][]*localCall{}, durations: map[string]time.Duration{}}
}

// A localCall is one use of a lock by a goroutine, from Lock to Unlock.
type localCall struct {
	lockCall
	handle   *Local
	isFirst  chan struct{} // closed when a call that had to wait becomes the first
	passedOn bool          // the former call has passed the lock on to it

	held     *ref           // nil before the goroutine has the lock, and after it has unlocked it
	owner    *Handle        // has acquired the lock from etcd, maybe for an earlier call
	since    time.Time      // when it has
	seq      int64          // how often the lock was passed on since
	reported *hooks.Pending // that the lock was passed on to the next call
	ctx      *contexts.Checked
	end      func(error) error // nil if nobody has asked for ctx
}

// A session keeps a lock for keepFactor times the duration of a release, and for maxKeep at most.
// So releases take a small part of the time, and other sessions wait little longer than for a
// Mutex.
const (
	keepFactor = 20
	maxKeep    = time.Second
)

// tryBegin adds c if its queue is empty.
func (q *localQueues) tryBegin(c *localCall) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.of[c.prefix] != nil {
		return false
	}
	q.of[c.prefix] = []*localCall{c}
	return true
}

// begin adds c to its queue, and reports whether it has to wait. Then it has become a user of its key,
// and the caller has to call [lockCall.finish].
func (q *localQueues) begin(c *localCall) (waits bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	calls := append(q.of[c.prefix], c)
	q.of[c.prefix] = calls
	if len(calls) == 1 {
		return false
	}
	c.begin()
	c.trace.WaitingLocally()
	c.isFirst = make(chan struct{})
	return true
}

// await waits until c is the first. After an error, c has left the queue.
func (q *localQueues) await(ctx context.Context, c *localCall) (err error) {
	l := c.lease()
	select {
	case <-c.isFirst:
		return nil
	case <-ctx.Done():
		err = ctx.Err()
	// Closing the client cancels Lost of an orphaned session only while a request is in flight.
	case <-l.Conn().Ctx().Done():
		err = l.Err()
	case <-l.Lost().Done():
		err = l.Err()
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if i := slices.Index(q.of[c.prefix], c); i > 0 {
		q.of[c.prefix] = slices.Delete(q.of[c.prefix], i, i+1)
		return err
	}
	// It has become the first in the meantime.
	if c.passedOn {
		return nil
	}
	q.next(c)
	return err
}

// finish takes the lock from c, and reports whether c still had it. It passes the lock
// on to the next goroutine, or returns what the caller has to release. It makes no request.
func (q *localQueues) finish(ctx context.Context, c *localCall) (held *ref, ended bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if c.held == nil {
		return nil, false
	}
	held, c.held = c.held, nil
	c.trace.Unblock()
	if c.end != nil {
		_ = c.end(ErrLockReleased)
	}
	waiting := q.of[c.prefix][1:]
	if len(waiting) == 0 || time.Since(c.since) > min(keepFactor*q.durations[c.prefix], maxKeep) ||
		!c.owner.canPassOn(held, waiting[0].handle.mutex) {
		return held, true
	}
	// The next goroutine holds the lock from here on, even if its ctx is done before it wakes up.
	next := waiting[0]
	next.held, next.owner, next.since, next.seq, next.passedOn = held, c.owner, c.since, c.seq+1, true
	c.reported = c.trace.Released(ctx, nil)
	c.session.passOn(held, next.trace)
	q.next(c)
	return nil, true
}

// unlock ends c, and reports whether it had not ended before. It calls release unless the
// lock is passed on.
func (q *localQueues) unlock(ctx context.Context, c *localCall, release func(*ref) error) (ended bool, err error) {
	held, ended := q.finish(ctx, c)
	if held == nil {
		c.trace.Await(c.reported)
		return ended, nil
	}
	defer q.leave(c)
	began := time.Now()
	if err := release(held); err != nil {
		return true, err
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.durations) == maxDurations {
		clear(q.durations)
	}
	q.durations[c.prefix] = time.Since(began)
	return true, nil
}

// leave takes c from its queue.
func (q *localQueues) leave(c *localCall) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.next(c)
}

// next lets the next call go first, if c is the first. The caller has mu.
func (q *localQueues) next(c *localCall) {
	switch calls := q.of[c.prefix]; {
	case calls == nil || calls[0] != c:
	case len(calls) == 1:
		delete(q.of, c.prefix)
	default:
		calls[0] = nil
		q.of[c.prefix] = calls[1:]
		close(calls[1].isFirst)
	}
}

// holding returns the call by which the handle is locked, or nil.
func (q *localQueues) holding(m *Local) *localCall {
	q.mu.Lock()
	defer q.mu.Unlock()
	if calls := q.of[m.mutex.participant.prefix]; calls != nil && calls[0].held != nil && calls[0].handle == m {
		return calls[0]
	}
	return nil
}

// context returns a context that is canceled when c, which may be nil, no longer holds the lock.
func (q *localQueues) context(c *localCall) *contexts.Checked {
	q.mu.Lock()
	defer q.mu.Unlock()
	if c == nil || c.held == nil {
		return contexts.Ended(ErrLockReleased)
	}
	if c.end == nil {
		owned := c.owner.Ctx() // lasts while the session owns, so that one watch serves all calls
		if len(q.of[c.prefix]) > 1 {
			c.owner.watchNow()
		}
		c.ctx, c.end = owned.ForWork(owned)
	}
	return c.ctx
}

// canPassOn reports whether the lock that h holds may be passed on to a goroutine with the
// handle next. That handle must be of the same session, and the lock must still be owned as far as this
// process knows. Nobody knows when the lease of an orphaned session ends.
func (h *Handle) canPassOn(held *ref, next *Handle) bool {
	h.mu.Lock()
	ctx := h.hold.ctx
	unwatched := h.hold.unwatched()
	h.mu.Unlock()
	if unwatched {
		return false // only a release can show whether the key still exists
	}
	l := h.participant.lease()
	return next.participant.lease() == l && l.Ctx().Err() == nil && h.owns(held) && (ctx == nil || ctx.Err() == nil)
}
