package workload

import (
	"context"
	"errors"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// stopSlowly lets the work under a lock of a Locks take a while to stop if its session was lost, unless ctx has ended too.
// Meanwhile, the Locks must neither hand out the name nor take the key away.
func (w *worker) stopSlowly(ctx context.Context, s *service, o ownership) {
	if !w.Plan.knowsKeys() || !errors.Is(context.Cause(o.ctx), concurrency.ErrSessionExpired) {
		return
	}

	expiry, known := w.Expiry(clientv3.LeaseID(o.Lease))
	if !Pause(ctx, margin(o.ttl)) {
		return
	}
	const mayBeClosing = true
	w.useService(ctx, s, newRequest(o.Name, "", w.Now()).waiting(0), mayBeClosing) // [worker.enter] notices if this succeeds

	if !known || w.mayHaveLostKeys(o.Lease) {
		w.Excused("margin")
		return
	}
	o.Start = w.Now()
	at, gone := w.audit.goneAt(o)
	early := w.rec.When(expiry) - at
	w.expect("margin", !gone || early <= 0,
		"token %d of %q was deleted %v before its lease could expire, while its work was stopping", o.Token, o.Name, early)
}
