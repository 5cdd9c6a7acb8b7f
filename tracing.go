package concurrency

import (
	"context"
	"fmt"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"

	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/txn"
)

// tracing calls the hooks of a Trace for one session or transaction. A nil tracing calls none.
type tracing struct {
	Trace
	lease v3.LeaseID

	mu    sync.Mutex  // never held while a hook runs
	queue []*hookCall // the first one is running
	begun time.Time   // when the first one was started
}

// hookCall is an event for which a hook is to be called.
type hookCall struct {
	hook     func()
	awaited  bool          // by the call to which the event belongs
	required bool          // never dropped
	done     chan struct{} // closed when the hook has returned
	panicked string
}

const (
	hookTimeout   = time.Second // how long calls wait for one hook
	maxHooksQueue = 1024        // events that may wait for a slow hook
)

// newTracing copies the Trace, because the program may change its own.
func newTracing(t *Trace, id v3.LeaseID) *tracing {
	if t == nil {
		return nil
	}
	return &tracing{Trace: *t, lease: id}
}

// enqueue has the hook called after those of all earlier events. It returns nil if too many are waiting. It
// never blocks, so it may be called under a mutex.
func (t *tracing) enqueue(c hookCall) *hookCall {
	c.done = make(chan struct{})
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.queue) >= maxHooksQueue && !c.required {
		return nil
	}
	if t.queue = append(t.queue, &c); len(t.queue) == 1 {
		t.begun = time.Now()
		go t.run(&c)
	}
	return &c
}

// run calls a hook and then starts the next one.
func (t *tracing) run(c *hookCall) {
	// Deferred, so that the queue goes on after a hook that panics or calls runtime.Goexit.
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if c.awaited {
			if v := recover(); v != nil {
				c.panicked = fmt.Sprintf("concurrency: a hook of the Trace panicked: %v\n\n%s", v, debug.Stack())
			}
		}
		close(c.done)
		if t.queue = slices.Delete(t.queue, 0, 1); len(t.queue) > 0 {
			t.begun = time.Now()
			go t.run(t.queue[0])
		}
	}()
	c.hook()
}

// await waits until the hook has returned, and continues its panic. It gives up when the hook that is running
// has taken hookTimeout. A nil hookCall is not waited for.
func (t *tracing) await(c *hookCall) {
	if c == nil {
		return
	}
	t.mu.Lock()
	timeout := time.NewTimer(time.Until(t.begun.Add(hookTimeout)))
	t.mu.Unlock()
	defer timeout.Stop()
	select {
	case <-c.done:
		if c.panicked != "" {
			panic(c.panicked)
		}
	case <-timeout.C:
		t.mu.Lock()
		c.awaited = false
		t.mu.Unlock()
	}
}

// call calls the hook of an event that belongs to a call, and waits for it.
func (t *tracing) call(hook func()) { t.await(t.enqueue(hookCall{hook: hook, awaited: true})) }

// wait returns when no hook is running or waiting.
func (t *tracing) wait() {
	for t != nil {
		t.mu.Lock()
		queue := t.queue
		t.mu.Unlock()
		if len(queue) == 0 {
			return
		}
		<-queue[len(queue)-1].done
	}
}

// renewed reports that the renewal sent at this time was answered.
func (t *tracing) renewed(sent, deadline time.Time) {
	if t != nil && t.Renewed != nil {
		e := SessionEvent{Lease: t.lease, RoundTrip: time.Since(sent), Left: time.Until(deadline)}
		t.enqueue(hookCall{hook: func() { t.Renewed(e) }})
	}
}

func (t *tracing) renewalFailed(err error, deadline time.Time) {
	if t != nil && t.RenewalFailed != nil {
		e := SessionEvent{Lease: t.lease, Left: time.Until(deadline), Err: err}
		t.enqueue(hookCall{hook: func() { t.RenewalFailed(e) }})
	}
}

func (t *tracing) ended(cause error) {
	if t != nil && t.Ended != nil {
		e := SessionEvent{Lease: t.lease, Err: cause}
		t.enqueue(hookCall{hook: func() { t.Ended(e) }, required: true})
	}
}

// repeated reports that a call made for ctx is sent again because of err.
func (t *tracing) repeated(ctx context.Context, err error) {
	if t != nil && t.Repeated != nil {
		e := CallEvent{Lease: t.lease, Err: err, Ctx: ctx}
		t.enqueue(hookCall{hook: func() { t.Repeated(e) }})
	}
}

// onAttempt returns the function to be called after each attempt of a transaction, or nil if there is no
// hook for it.
func (t *tracing) onAttempt(ctx context.Context) func(txn.Report) {
	if t == nil || t.Attempt == nil {
		return nil
	}
	return func(r txn.Report) {
		a := Attempt{
			Number: r.Number, Err: r.Err, Keys: r.Keys,
			Paused: r.Paused, Reading: r.Reading, Committing: r.Committing, Ctx: ctx,
		}
		t.call(func() { t.Attempt(a) })
	}
}

// ownershipTrace calls the hooks for the ownership by one ticket: Acquired once, and then Released or Lost once,
// however many handles share it. A nil ownershipTrace calls none.
type ownershipTrace struct {
	*tracing
	event LineEvent // with the context of the call that has acquired the lock

	mu    sync.Mutex
	since time.Time // of Acquired; zero: not reported yet
	over  bool
	early func() // reports an end that happened before Acquired was reported; otherwise nil
}

func (h *ownershipTrace) acquired(waited time.Duration) {
	if h == nil {
		return
	}
	var hook *hookCall
	h.mu.Lock()
	if h.since.IsZero() {
		h.since = time.Now()
		if h.Acquired != nil {
			e := h.event
			e.Waited = waited
			hook = h.enqueue(hookCall{hook: func() { h.Acquired(e) }, awaited: true})
		}
		if h.early != nil {
			h.early()
		}
	}
	h.mu.Unlock()
	h.await(hook)
}

// lose reports that the lock was lost.
func (h *ownershipTrace) lose(cause error) {
	if h != nil {
		h.end(h.Lost, h.event.Ctx, cause, hookCall{required: true})
	}
}

// release reports that the lock was released by a call with the context ctx, which returns err.
func (h *ownershipTrace) release(ctx context.Context, err error) {
	if h != nil {
		h.await(h.end(h.Released, ctx, err, hookCall{awaited: true}))
	}
}

// end reports the first end of the ownership. If Acquired was not reported yet, the end follows it. If the
// acquisition fails after all, neither is reported.
func (h *ownershipTrace) end(hook func(LineEvent), ctx context.Context, err error, call hookCall) *hookCall {
	h.mu.Lock()
	defer h.mu.Unlock()
	over := h.over
	if h.over = true; over || hook == nil {
		return nil
	}
	e := h.event
	e.Ctx, e.Err = ctx, err
	call.hook = func() { hook(e) }
	if h.since.IsZero() {
		call.awaited = false
		h.early = func() { h.enqueue(call) }
		return nil
	}
	e.Held = time.Since(h.since)
	return h.enqueue(call)
}

// event describes the ticket t of the session in this queue. The context is that of the call, if any.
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

func (q queue) traceJoined(ctx context.Context, v view) {
	if t := q.lease().trace; t != nil && t.Joined != nil {
		e := q.event(ctx, v.mine)
		// An incomplete view may lack some of the keys ahead.
		if e.Ahead = v.directlyAhead().key; v.complete {
			e.Position = len(v.ahead) + 1
		}
		t.call(func() { t.Joined(e) })
	}
}

// traceWaiting reports the ticket directly ahead, unless it was the last one reported. It returns that
// ticket, which the caller passes with the next view.
func (q queue) traceWaiting(ctx context.Context, v view, reported ticket) ticket {
	ahead := v.directlyAhead()
	if t := q.lease().trace; t != nil && t.Waiting != nil && ahead != reported {
		e := q.event(ctx, v.mine)
		e.Ahead = ahead.key
		t.call(func() { t.Waiting(e) })
	}
	return ahead
}

// traceGranted prepares the grant for the events of its ownership. It is called under the mutex of the slots.
func (q queue) traceGranted(ctx context.Context, g *grant) {
	t := q.lease().trace
	if t == nil || t.Acquired == nil && t.Lost == nil && t.Released == nil {
		return
	}
	// Handles that share a grant share its trace.
	if g != nil && g.trace == nil {
		g.trace = &ownershipTrace{tracing: t, event: q.event(ctx, g.ticket)}
	}
}

// traceAcquired reports the result of an acquisition that has begun at this time. The key is the one that the
// session has in the queue, or would have.
func (q queue) traceAcquired(ctx context.Context, begun time.Time, key string, g *grant, err error) {
	t := q.lease().trace
	switch {
	case t == nil:
	case err == nil:
		panicked := true
		defer func() {
			// The caller of a Lock that panics does not know that it has acquired the lock.
			if panicked {
				bound, cancel := lingering(ctx)
				defer cancel()
				_, err := q.leave(bound, g.ticket)
				g.trace.release(ctx, err)
			}
		}()
		g.trace.acquired(time.Since(begun))
		panicked = false
	case t.GaveUp != nil:
		e := q.event(ctx, ticket{key: key})
		e.Waited, e.Err = time.Since(begun), err
		t.call(func() { t.GaveUp(e) })
	}
}

// traceLeftBehind reports a key that the clean-up could not delete at once because of err. If err is nil, a
// join without an answer may still create the key.
func (q queue) traceLeftBehind(t ticket, err error) {
	if trace := q.lease().trace; trace != nil && trace.LeftBehind != nil {
		e := q.event(context.Background(), t)
		e.Err = err
		trace.enqueue(hookCall{hook: func() { trace.LeftBehind(e) }})
	}
}

func (q queue) traceCleanedUp(t ticket) {
	if trace := q.lease().trace; trace != nil && trace.CleanedUp != nil {
		e := q.event(context.Background(), t)
		trace.enqueue(hookCall{hook: func() { trace.CleanedUp(e) }})
	}
}
