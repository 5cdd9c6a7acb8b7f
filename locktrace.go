package concurrency

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	v3 "go.etcd.io/etcd/client/v3"
)

// lockTrace reports one acquisition and the hold that follows. A nil lockTrace reports nothing.
type lockTrace struct {
	hooks *tracing
	event LineEvent // with the context of the call that acquires the lock
	muted bool      // its events are dropped, all together, so that the others stay in pairs
	begun time.Time

	ahead   ticket    // reported last by waiting
	outcome *hookCall // Acquired or Reacquired

	open   *openHolds // of its session, once it is acquired
	since  time.Time
	expiry *time.Timer // only on an orphaned session; guarded by open.mu
}

// acquisitions counts the traced acquisitions of the process.
var acquisitions atomic.Uint64

// tracesLocks reports whether there is a hook for the events of a lockTrace.
func (t *tracing) tracesLocks() bool {
	return t != nil && (t.Requested != nil || t.Joined != nil || t.Waiting != nil || t.Acquired != nil ||
		t.Reacquired != nil || t.GaveUp != nil || t.Released != nil || t.Lost != nil)
}

// requested begins the trace of an acquisition.
func (t *tracing) requested(e LineEvent) *lockTrace {
	e.ID = acquisitions.Add(1)
	lt := &lockTrace{hooks: t, event: e, muted: t.congested(), begun: time.Now()}
	lt.await(lt.enqueue(t.Requested, e))
	return lt
}

// traceRequested begins the trace of an acquisition in the queue.
func (q queue) traceRequested(ctx context.Context, election bool) *lockTrace {
	checkContext(ctx)
	t := q.lease().trace
	if !t.tracesLocks() {
		return nil
	}
	e := q.event(ctx, ticket{key: q.key()})
	e.Election = election
	return t.requested(e)
}

// enqueue reports an event that belongs to a call. The call passes the result to await.
func (t *lockTrace) enqueue(hook func(LineEvent), e LineEvent) *hookCall {
	if hook == nil || t.muted {
		return nil
	}
	return t.hooks.enqueue(hookCall{hook: func() { hook(e) }, awaited: true, required: true})
}

func (t *lockTrace) await(c *hookCall) {
	if c != nil {
		t.hooks.await(c)
	}
}

// setKey is called when a call of [Locks] has got a session.
func (t *lockTrace) setKey(id v3.LeaseID, key string) {
	if t != nil {
		t.event.Lease, t.event.Key = id, key
	}
}

func (t *lockTrace) joined(v view) {
	if t == nil {
		return
	}
	e := t.event
	e.Token, e.Ahead = v.mine.rev, v.directlyAhead().key
	if v.complete {
		e.Position = len(v.ahead) + 1
	}
	t.ahead = ticket{}
	t.await(t.enqueue(t.hooks.Joined, e))
}

// waiting reports the ticket directly ahead, unless it was the last one reported.
func (t *lockTrace) waiting(v view) {
	if t == nil || v.directlyAhead() == t.ahead {
		return
	}
	t.ahead = v.directlyAhead()
	e := t.event
	e.Token, e.Ahead = v.mine.rev, t.ahead.key
	t.await(t.enqueue(t.hooks.Waiting, e))
}

// waitingLocally reports a wait behind other goroutines. It does not block.
func (t *lockTrace) waitingLocally() {
	if t != nil && t.hooks.Waiting != nil && !t.muted {
		e := t.event
		t.hooks.enqueue(hookCall{hook: func() { t.hooks.Waiting(e) }, required: true})
	}
}

func (t *lockTrace) gaveUp(err error) {
	if t != nil {
		e := t.event
		e.Waited, e.Err = time.Since(t.begun), err
		t.await(t.enqueue(t.hooks.GaveUp, e))
	}
}

// acquired reports the beginning of a hold on the lease. It does not block; see awaitAcquired.
func (t *lockTrace) acquired(l *lease, mine ticket) {
	if t != nil {
		t.succeeded(t.hooks.Acquired, mine)
		t.open, t.since = &l.trace.holds, time.Now()
		t.open.add(t)
	}
}

// reacquired is like acquired, for an acquisition that shares an existing hold.
func (t *lockTrace) reacquired(mine ticket) {
	if t != nil {
		t.succeeded(t.hooks.Reacquired, mine)
	}
}

func (t *lockTrace) succeeded(hook func(LineEvent), mine ticket) {
	t.event.Token = mine.rev
	e := t.event
	e.Waited = time.Since(t.begun)
	t.outcome = t.enqueue(hook, e)
}

func (t *lockTrace) awaitAcquired() {
	if t != nil {
		t.await(t.outcome)
	}
}

// isHeld reports whether the end of the hold is still to be reported.
func (t *lockTrace) isHeld() bool {
	if t == nil {
		return false
	}
	t.open.mu.Lock()
	defer t.open.mu.Unlock()
	return t.open.traces[t]
}

// released reports a release by a call with the context ctx, unless the hold has ended before.
func (t *lockTrace) released(ctx context.Context, err error) *hookCall {
	if t == nil {
		return nil
	}
	t.open.mu.Lock()
	defer t.open.mu.Unlock()
	if !t.open.remove(t) {
		return nil
	}
	e := t.event
	e.Ctx, e.Held, e.Err = ctx, time.Since(t.since), err
	return t.enqueue(t.hooks.Released, e)
}

// lost reports a loss, unless the hold has ended before.
func (t *lockTrace) lost(cause error) {
	if t != nil {
		t.open.mu.Lock()
		defer t.open.mu.Unlock()
		t.open.lose(t, cause)
	}
}

// openHolds are the holds of a session whose end has not been reported.
type openHolds struct {
	mu     sync.Mutex
	traces map[*lockTrace]bool
	cause  error         // for which the session has ended, or nil
	grace  time.Duration // for which holds may last after that
}

// endHolds is called when the session ends, and again when its lease is lost after that. Holds that
// are not released within the grace period are reported as lost.
func (t *tracing) endHolds(cause error, grace time.Duration) {
	if t == nil {
		return
	}
	o := &t.holds
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.cause != nil && o.grace <= grace {
		return
	}
	o.cause, o.grace = cause, grace
	for trace := range o.traces {
		o.expire(trace)
	}
}

func (o *openHolds) add(t *lockTrace) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.traces == nil {
		o.traces = map[*lockTrace]bool{}
	}
	o.traces[t] = true
	if o.cause != nil {
		o.expire(t)
	}
}

// expire ends a hold of a session that has ended. The caller has mu, as for lose and remove.
func (o *openHolds) expire(t *lockTrace) {
	if cause := o.cause; o.grace > 0 {
		t.expiry = time.AfterFunc(o.grace, func() { t.lost(cause) })
	} else {
		o.lose(t, cause)
	}
}

func (o *openHolds) lose(t *lockTrace, cause error) {
	if o.remove(t) && t.hooks.Lost != nil {
		e := t.event
		e.Held, e.Err = time.Since(t.since), cause
		t.hooks.enqueue(hookCall{hook: func() { t.hooks.Lost(e) }, required: true})
	}
}

func (o *openHolds) remove(t *lockTrace) (found bool) {
	if t.expiry != nil {
		t.expiry.Stop()
	}
	found = o.traces[t]
	delete(o.traces, t)
	return found
}

// event describes the ticket t of the session in this queue.
func (q queue) event(ctx context.Context, t ticket) LineEvent {
	e := LineEvent{Name: strings.TrimSuffix(q.prefix, "/"), Lease: q.session.id, Key: t.key, Token: t.rev, Ctx: ctx}
	if q.further != nil {
		var names []string
		for _, prefix := range q.prefixes() {
			names = append(names, strings.TrimSuffix(prefix, "/"))
		}
		e.Name, e.names = strings.Join(names, ", "), &names
	}
	return e
}

// deletionTrace reports a key whose deletion in the background fails or is slow. A nil
// deletionTrace reports nothing.
type deletionTrace struct {
	lease *lease
	event LineEvent
	timer *time.Timer

	mu              sync.Mutex
	reported, ended bool
}

// traceDeletion is called when the deletion of t begins. The caller calls end.
func (q queue) traceDeletion(t ticket) *deletionTrace {
	l := q.lease()
	if l.trace == nil || l.trace.LeftBehind == nil && l.trace.CleanedUp == nil {
		return nil
	}
	d := &deletionTrace{lease: l, event: q.event(context.Background(), t)}
	d.timer = time.AfterFunc(responseWait, func() { d.failed(ErrNoAnswer) })
	return d
}

func (d *deletionTrace) failed(err error) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.reported && !d.ended {
		d.reported = true
		d.report(d.lease.trace.LeftBehind, err)
	}
}

func (d *deletionTrace) end(deleted bool) {
	if d == nil {
		return
	}
	d.timer.Stop()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.reported && deleted {
		d.report(d.lease.trace.CleanedUp, nil)
	}
	d.ended = true
}

func (d *deletionTrace) report(hook func(LineEvent), err error) {
	if hook != nil && d.lease.loss() == nil {
		e := d.event
		e.Err = err
		d.lease.trace.enqueue(hookCall{hook: func() { hook(e) }})
	}
}
