package concurrency

import (
	"context"
	"slices"
	"sync"
	"time"
)

// localQueues has, for each lock, the goroutines of a session that want it. The first one has its
// turn: only it waits for the lock in etcd, holds it, or releases it.
//
// Its mutex is locked before those of an ownership, the slots and the lease.
type localQueues struct {
	mu        sync.Mutex               // guards the fields below and the turns; never held across a request
	of        map[string][]*turn       // by prefix; no queue is empty
	durations map[string]time.Duration // of the latest release, by prefix
}

// maxDurations bounds the memory for names that are not used again. A lock whose duration was
// forgotten is released once instead of being passed on.
const maxDurations = 1024

func newLocalQueues() localQueues {
	return localQueues{of: map[string][]*turn{}, durations: map[string]time.Duration{}}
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
	work     *workContext            // nil unless the turn is a Do
}

// A session keeps a lock for keepFactor times the duration of a release, and for maxKeep at most.
// So releases take a small part of the time, and other sessions wait little longer than for a
// Mutex.
const (
	keepFactor = 20
	maxKeep    = time.Second
)

// tryBegin makes t the current turn if there is none.
func (q *localQueues) tryBegin(t *turn) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.of[t.prefix] != nil {
		return false
	}
	q.of[t.prefix] = []*turn{t}
	return true
}

// begin makes t the current turn, or reports that it has to wait. Then it has entered the slot, and
// the caller has to exit from it.
func (q *localQueues) begin(t *turn) (waits bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	turns := append(q.of[t.prefix], t)
	q.of[t.prefix] = turns
	if len(turns) == 1 {
		return false
	}
	t.enter()
	t.trace.waitingLocally()
	t.come = make(chan struct{})
	return true
}

// await waits until t is the current turn. After an error, t is over.
func (q *localQueues) await(ctx context.Context, t *turn) (err error) {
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
	if i := slices.Index(q.of[t.prefix], t); i > 0 {
		q.of[t.prefix] = slices.Delete(q.of[t.prefix], i, i+1)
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
func (q *localQueues) finish(ctx context.Context, t *turn) (held *hold, ended bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if t.held == nil {
		return nil, false
	}
	held, t.held = t.held, nil
	if t.end != nil {
		t.end(ErrLockReleased)
	}
	if t.work != nil {
		t.work.interrupt(ErrLockReleased)
	}
	waiting := q.of[t.prefix][1:]
	if len(waiting) == 0 || time.Since(t.since) > min(keepFactor*q.durations[t.prefix], maxKeep) ||
		!t.owner.canPassOn(held, waiting[0].handle.mutex) {
		return held, true
	}
	// The next goroutine holds the lock from here on, even if its ctx is done before it wakes up.
	next := waiting[0]
	next.held, next.owner, next.since, next.seq, next.passedOn = held, t.owner, t.since, t.seq+1, true
	t.reported = t.trace.released(ctx, nil)
	t.slots().passOn(held, t.lease(), next.trace)
	q.next(t)
	return nil, true
}

// unlock ends the turn t, and reports whether it has not ended before. It calls release unless the
// lock is passed on.
func (q *localQueues) unlock(ctx context.Context, t *turn, release func(*hold) error) (ended bool, err error) {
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
	if len(q.durations) == maxDurations {
		clear(q.durations)
	}
	q.durations[t.prefix] = time.Since(began)
	return true, nil
}

// leave ends the turn t.
func (q *localQueues) leave(t *turn) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.next(t)
}

// next begins the next turn if t is the current one. The caller has mu.
func (q *localQueues) next(t *turn) {
	switch turns := q.of[t.prefix]; {
	case turns == nil || turns[0] != t:
	case len(turns) == 1:
		delete(q.of, t.prefix)
	default:
		turns[0] = nil
		q.of[t.prefix] = turns[1:]
		close(turns[1].come)
	}
}

// holding returns the turn in which the handle is locked, or nil.
func (q *localQueues) holding(m *LocalMutex) *turn {
	q.mu.Lock()
	defer q.mu.Unlock()
	if turns := q.of[m.mutex.queue.prefix]; turns != nil && turns[0].held != nil && turns[0].handle == m {
		return turns[0]
	}
	return nil
}

// context returns a context that is canceled with the ownership of t, which may be nil.
func (q *localQueues) context(t *turn) context.Context {
	q.mu.Lock()
	defer q.mu.Unlock()
	if t == nil || t.held == nil {
		return ended(ErrLockReleased)
	}
	if t.end == nil {
		owned := q.owned(t)
		ctx, end := context.WithCancelCause(owned)
		t.ctx, t.end = &clockContext{ctx, func() {
			if owned.Err() != nil {
				end(context.Cause(owned))
			}
		}}, end
	}
	return t.ctx
}

// workContext returns the context for the work of a Do in the turn t.
func (q *localQueues) workContext(ctx context.Context, t *turn) *workContext {
	q.mu.Lock()
	defer q.mu.Unlock()
	if t.held == nil { // another goroutine has unlocked the handle
		return newWorkContext(ctx, ended(ErrLockReleased))
	}
	t.work = newWorkContext(ctx, q.owned(t))
	return t.work
}

// owned returns a context that lasts while the session owns, so that one watch serves all turns. The
// caller has mu.
func (q *localQueues) owned(t *turn) context.Context {
	owned := t.owner.context()
	if c, ok := owned.(*ownedContext); ok && len(q.of[t.prefix]) > 1 {
		c.watchNow()
	}
	return owned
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
