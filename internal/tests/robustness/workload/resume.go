package workload

import (
	"context"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/tests/library"
)

// restart acts like a process that is restarted: it orphans its session, and opens a new one on the same lease. It reports
// whether that has succeeded.
func (w *worker) restart(ctx context.Context) bool {
	old := w.session
	old.leave()
	old.Orphan()
	w.noteOrphaned(old.lease)

	if !closed(w.calm) && w.rnd.IntN(2) == 0 { // the lease may be about to expire
		Pause(ctx, w.Plan.round(between(w.rnd, 0, old.ttl)))
	}
	w.session = w.open(ctx, library.SessionOptions{Lease: old.lease})
	return w.session != nil
}

// resumeLock acquires a lock, and continues with it after a restart.
func (w *worker) resumeLock(ctx context.Context) {
	name, lease := w.anyLock(), w.session.lease
	before := concurrency.NewMutex(bare(w.session), name)
	if w.call(ctx, call{op: "Lock", name: name, lease: lease, limit: w.patience()}, before.Lock) != nil {
		return
	}
	key, rev := before.Key(), before.Rev()
	if !w.restart(ctx) {
		return
	}

	m := concurrency.ResumeMutex(bare(w.session), name, key, rev)
	if w.call(ctx, call{op: "Lock", name: name, lease: lease, limit: w.patience()}, m.Lock) != nil {
		w.closeSession() // the handle may still hold the lock
		return
	}
	w.hold(ctx, w.owning(w.session, name, m.Rev(), m))
	_ = w.release(ctx, call{op: "Unlock", name: name, lease: lease}, m.Unlock)
}
