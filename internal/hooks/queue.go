package hooks

import (
	"fmt"
	"runtime/debug"
	"sync"
	"time"
)

// hookQueue runs hooks one after the other on a goroutine of its own, so that a hook that hangs
// stops neither renewals nor locks.
type hookQueue struct {
	mu    sync.Mutex // never held while a hook runs
	calls []*Pending // the first one is running
	begun time.Time  // when the first one was started
}

// Pending is an event for which a hook is to be called.
type Pending struct {
	hook     func()
	awaited  bool // by the call to which the event belongs
	required bool // never dropped
	queued   time.Time
	done     chan struct{} // closed when the hook has returned
	panicked string
}

const (
	hookTimeout   = time.Second // how long calls wait for one hook
	maxHooksQueue = 1024        // events that may wait for a slow hook
)

// enqueue has the hook called after the hooks of all earlier events. It returns nil if the event is
// dropped. It never blocks, so it may be called under a mutex.
func (q *hookQueue) enqueue(c Pending) *Pending {
	if !c.required && q.congested() {
		return nil
	}
	c.queued, c.done = time.Now(), make(chan struct{})
	q.mu.Lock()
	defer q.mu.Unlock()
	q.calls = append(q.calls, &c)
	if len(q.calls) == 1 {
		q.begun = c.queued
		go q.run(&c)
	}
	return &c
}

// congested reports whether the hooks don't keep up. A long queue alone may be a burst of callers.
func (q *hookQueue) congested() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.calls) >= maxHooksQueue && time.Since(q.calls[0].queued) >= hookTimeout
}

// run calls a hook and then starts the next one.
func (q *hookQueue) run(c *Pending) {
	// Deferred, so that the queue goes on after a hook that panics or calls runtime.Goexit.
	defer func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		if c.awaited {
			if v := recover(); v != nil {
				c.panicked = fmt.Sprintf("concurrency: a hook of the Trace panicked: %v\n\n%s", v, debug.Stack())
			}
		}
		close(c.done)
		q.calls[0] = nil
		q.calls = q.calls[1:]
		if len(q.calls) > 0 {
			q.begun = time.Now()
			go q.run(q.calls[0])
		}
	}()
	c.hook()
}

// await waits until the hook has returned, and continues its panic. It gives up when the hook that
// is running has taken hookTimeout.
func (q *hookQueue) await(c *Pending) {
	q.mu.Lock()
	timeout := time.NewTimer(time.Until(q.begun.Add(hookTimeout)))
	q.mu.Unlock()
	defer timeout.Stop()
	select {
	case <-c.done:
		if c.panicked != "" {
			panic(c.panicked)
		}
	case <-timeout.C:
		q.mu.Lock()
		c.awaited = false
		q.mu.Unlock()
	}
}

// call calls the hook of an event that belongs to a call, and waits for it, unless the event is dropped.
func (q *hookQueue) call(hook func()) {
	c := q.enqueue(Pending{hook: hook, awaited: true})
	if c != nil {
		q.await(c)
	}
}

// flush returns when the hooks of all events so far have returned.
func (q *hookQueue) flush() {
	var last *Pending
	q.mu.Lock()
	if n := len(q.calls); n > 0 {
		last = q.calls[n-1]
	}
	q.mu.Unlock()
	if last != nil {
		<-last.done
	}
}
