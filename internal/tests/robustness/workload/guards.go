package workload

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/tests/library"
)

// This file checks that IsOwner and IsLeader are true while the lock is held, and only then.

// The operations of guarded writes.
const (
	guardedWrite = "guarded write"
	pausedWrite  = "guarded write after a pause"
)

// guardedFormat is the value of a guarded write: token, client and package.
const guardedFormat = "%d %d %s"

var errRejected = errors.New("rejected by the guard")

// transacts draws whether a guarded write is a transaction of this package.
func (w *worker) transacts() bool { return w.here() && w.rnd.IntN(2) == 0 }

// guardsOf returns the guards of a handle as it is now.
func guardsOf(h handle) []clientv3.Cmp {
	switch h := h.(type) {
	case multi:
		return h.IsOwner()
	case interface{ IsOwner() clientv3.Cmp }:
		return []clientv3.Cmp{h.IsOwner()}
	case *concurrency.Election:
		return []clientv3.Cmp{h.IsLeader()}
	case library.Election: // upstream's has no guard, and no key after a loss
		if h.Key() != "" {
			return []clientv3.Cmp{created(h.Key(), h.Rev())}
		}
	}
	return nil
}

// writeAsOwner writes during a hold. The guards may only be false if the lock was lost.
func (w *worker) writeAsOwner(ctx context.Context, o ownership, transact bool) {
	rejected := w.writeGuarded(ctx, guardedWrite, o, transact)
	if !rejected || !w.Plan.knowsKeys() {
		return
	}

	_, gone := w.audit.goneAt(o)
	w.expect("guard", gone || closed(o.lost), "the guard of %q is false while it is held with token %d", o.Name, o.Token)
}

// writeAfterRelease sometimes writes as a former owner: under the guards that it had, or those that its handle has now.
func (w *worker) writeAfterRelease(ctx context.Context, o ownership) {
	if !w.oneIn(4) {
		return
	}

	canAsk := w.here() && o.handle != nil
	if canAsk && w.rnd.IntN(2) == 0 {
		o.guards = guardsOf(o.handle)
	}
	w.writeGuarded(ctx, guardedWrite, o, w.transacts())
}

// writeGuarded writes under the guards of an ownership, which may have ended, and reports whether they were false. The
// auditor records the write if the store has accepted it.
func (w *worker) writeGuarded(ctx context.Context, op string, o ownership, transact bool) (rejected bool) {
	if o.Token == 0 || o.guards == nil {
		return false
	}

	_, gone := w.audit.goneAt(o)
	err := w.call(ctx, call{op: op, name: o.Name, limit: time.Second}, func(ctx context.Context) error {
		return w.sendGuarded(ctx, o, transact)
	})
	rejected = errors.Is(err, errRejected) || errors.Is(err, concurrency.ErrGuardFailed)

	switch {
	case err != nil && !rejected: // etcd has not said what it makes of them
	case w.Plan.Restores: // the key may have come back
		w.Excused("guard")
	default:
		w.expect("guard", rejected || !gone, "the guard of %q is true after token %d was deleted", o.Name, o.Token)
	}
	return rejected
}

// sendGuarded sends the request of writeGuarded. Owners that share a lock only read, because their tokens are not ordered.
func (w *worker) sendGuarded(ctx context.Context, o ownership, transact bool) error {
	key, value := guarded+o.Name, fmt.Sprintf(guardedFormat, o.Token, w.who.Client, w.who.Package)
	op := clientv3.OpPut(key, value)
	if o.Kind != "" {
		op = clientv3.OpGet(key)
	}

	if transact {
		_, err := w.lib.Transact(w.client, func(s library.STM) error {
			if op.IsGet() {
				s.Get(key)
			} else {
				s.Put(key, value)
			}
			return nil
		}, library.TxnOptions{Ctx: ctx, Guards: o.guards})
		return err
	}

	resp, err := w.client.Txn(ctx).If(o.guards...).Then(op).Commit()
	if err == nil && !resp.Succeeded {
		return errRejected
	}
	return err
}
