package concurrency

import (
	"context"
	"slices"
	"sync"
	"time"
)

// localQueue contains the goroutines of a session that want one lock. Only the one whose turn it is
// waits for the lock in etcd, holds it, or releases it.
//
// Its mutex is locked before those of an ownership, the slots and the lease.
type localQueue struct {
	mu       sync.Mutex // guards the fields below and the turns; never held across a request
	current  *turn
	waiting  []*turn
	duration time.Duration // of the latest release
}

// turn is one use of a lock by a goroutine.
type turn struct {
	acquisition
	handle   *LocalMutex
	come     chan struct{} // closed when a turn that had to wait begins
	passedOn bool          // the lock was passed on with the turn

	held     *hold     // nil before the goroutine has the lock, and after it has unlocked it
	owner    *Mutex    // has acquired the lock from etcd, maybe for an earlier turn
	since    time.Time // when it has
	seq      int64     // how often the lock was passed on since
	reported *hookCall // that the lock was passed on to the next turn
	ctx      context.Context
	end      context.CancelCauseFunc // nil if nobody has asked for ctx
}

// A session keeps a lock for keepFactor times the duration of a release, and for maxKeep at most.
// So releases take a small part of the time, and other sessions wait little longer than for a
// Mutex.
const (
	keepFactor = 20
	maxKeep    = time.Second
)

// tryBegin makes t the current turn if there is none.
func (q *localQueue) tryBegin(t *turn) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.current != nil {
		return false
	}
	q.current = t
	return true
}

// begin makes t the current turn, or reports that it has to wait. Then it has entered the slot, and
// the caller has to exit from it.
func (q *localQueue) begin(t *turn) (waits bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.current == nil {
		q.current = t
		return false
	}
	t.enter()
	t.trace.waitingLocally()
	t.come = make(chan struct{})
	q.waiting = append(q.waiting, t)
	return true
}

// await waits until t is the current turn. After an error, t is over.
func (q *localQueue) await(ctx context.Context, t *turn) (err error) {
	l := t.lease()
	select {
	case <-t.come:
		return nil
	case <-ctx.Done():
		err = ctx.Err()
	// The client of an orphaned session ends lost only while a call is in progress.
	case <-l.client.Ctx().Done():
		err = l.loss()
	case <-l.lost.Done():
		err = l.loss()
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if i := slices.Index(q.waiting, t); i >= 0 {
		q.waiting = slices.Delete(q.waiting, i, i+1)
		return err
	}
	// The turn has begun in the meantime.
	if t.passedOn {
		return nil
	}
	q.next(t)
	return err
}

// finish ends the ownership of t, and reports whether it has not ended before. It passes the lock
// on to the next goroutine, or returns what the caller has to release. It makes no request.
func (q *localQueue) finish(ctx context.Context, t *turn) (held *hold, ended bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if t.held == nil {
		return nil, false
	}
	held, t.held = t.held, nil
	if t.end != nil {
		t.end(ErrLockReleased)
	}
	if len(q.waiting) == 0 || time.Since(t.since) > min(keepFactor*q.duration, maxKeep) ||
		!t.owner.canPassOn(held, q.waiting[0].handle.mutex) {
		return held, true
	}
	// The next goroutine holds the lock from here on, even if its ctx is done before it wakes up.
	next := q.waiting[0]
	next.held, next.owner, next.since, next.seq, next.passedOn = held, t.owner, t.since, t.seq+1, true
	t.reported = t.trace.released(ctx, nil)
	t.slots().passOn(held, t.lease(), next.trace)
	q.next(t)
	return nil, true
}

// unlock ends the turn t, and reports whether it has not ended before. It calls release unless the
// lock is passed on.
func (q *localQueue) unlock(ctx context.Context, t *turn, release func(*hold) error) (ended bool, err error) {
	held, ended := q.finish(ctx, t)
	if held == nil {
		t.trace.await(t.reported)
		return ended, nil
	}
	defer q.leave(t)
	began := time.Now()
	if err := release(held); err != nil {
		return true, err
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.duration = time.Since(began)
	return true, nil
}

// leave ends the turn t.
func (q *localQueue) leave(t *turn) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.next(t)
}

// next begins the next turn if t is the current one. The caller has mu.
func (q *localQueue) next(t *turn) {
	if q.current != t {
		return
	}
	q.current = nil
	if len(q.waiting) > 0 {
		q.current, q.waiting = q.waiting[0], q.waiting[1:]
		close(q.current.come)
	}
}

// context returns a context that is canceled with the ownership of t, which may be nil.
func (q *localQueue) context(t *turn) context.Context {
	q.mu.Lock()
	defer q.mu.Unlock()
	if t == nil || t.held == nil {
		return ended(ErrLockReleased)
	}
	if t.end == nil {
		// The context of the Mutex lasts while the session owns, so one watch serves all turns.
		owned := t.owner.context()
		if c, ok := owned.(*ownedContext); ok && len(q.waiting) > 0 {
			c.watchNow()
		}
		t.ctx, t.end = during(owned, owned)
	}
	return t.ctx
}

// canPassOn reports whether the lock that o owns by held may be passed on to a goroutine with the
// handle next. That handle must be of the same session, and the ownership must last as far as this
// process knows. Nobody knows when the lease of an orphaned session ends.
func (o *ownership) canPassOn(held *hold, next *Mutex) bool {
	o.mu.Lock()
	ctx, unwatched := o.ctx, o.owned != nil && !o.owned.watched.Load()
	o.mu.Unlock()
	if unwatched {
		return false // only a release can show whether the key still exists
	}
	l := o.queue.lease()
	return next.queue.lease() == l && l.ctx.Err() == nil && o.owns(held) && (ctx == nil || ctx.Err() == nil)
}
