package workload

import (
	"context"
	"errors"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// StopAfterLoss is the operation that the report counts for [worker.stopSlowly].
const StopAfterLoss = "stop after a loss"

// stopSlowly lets the work under a lock take a while to stop if the lock was lost, unless ctx has ended too. It reports
// whether that has happened. Meanwhile, the package must not take the key away.
func (w *worker) stopSlowly(ctx context.Context, o ownership) (slow bool) {
	if !w.Plan.knowsKeys() || !errors.Is(context.Cause(o.ctx), concurrency.ErrSessionExpired) {
		return false
	}

	expiry, known := w.Expiry(clientv3.LeaseID(o.Lease))
	w.stop(ctx, call{op: StopAfterLoss, name: o.Name}, margin(o.ttl))
	if ctx.Err() != nil {
		return false
	}

	if !known || w.mayHaveLostKeys(o.Lease) {
		w.Excused("margin")
		return true
	}
	o.Start = w.Now()
	at, gone := w.audit.goneAt(o)
	early := w.rec.When(expiry) - at
	w.expect("margin", !gone || early <= 0,
		"token %d of %q was deleted %v before its lease could expire, while its work was stopping", o.Token, o.Name, early)
	return true
}

// stop records the time that work takes to stop. The call that has run the work may return so much later.
func (w *worker) stop(ctx context.Context, c call, length time.Duration) {
	_ = w.call(context.Background(), c, func(context.Context) error {
		Pause(ctx, length)
		return nil
	})
	w.stopped.Store(int64(w.Now()))
}
