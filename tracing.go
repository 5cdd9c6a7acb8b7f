package concurrency

import (
	"context"
	"time"

	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/txn"
)

// tracing calls the hooks of a Trace for one session or transaction. A nil tracing calls none.
type tracing struct {
	Trace
	*hookQueue
	lease v3.LeaseID
	holds openHolds
}

// newTracing copies the Trace, because the program may change its own.
func newTracing(t *Trace, id v3.LeaseID) *tracing {
	if t == nil {
		return nil
	}
	return &tracing{Trace: *t, hookQueue: &hookQueue{}, lease: id}
}

// wait returns when the hooks of all events so far have returned.
func (t *tracing) wait() {
	if t != nil {
		t.flush()
	}
}

func (t *tracing) opened(deadline time.Time) {
	if t != nil && t.Opened != nil {
		e := SessionEvent{Lease: t.lease, Left: time.Until(deadline)}
		t.enqueue(hookCall{hook: func() { t.Opened(e) }, required: true})
	}
}

func (t *tracing) openFailed(err error) {
	if t != nil && t.OpenFailed != nil {
		t.call(func() { t.OpenFailed(SessionEvent{Err: err}) })
	}
}

// renewed reports that the renewal sent at this time was confirmed.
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
