package concurrency

import (
	"cmp"
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/mvccpb"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/retry"
)

// acquisition is one call that asks for a lock or a leadership.
type acquisition struct {
	queue
	txn   join
	plain bool // shares its hold with other plain calls, see [hold]
	trace *lockTrace

	// wait returns when the ticket of the view owns. If it is nil, [acquisition.waitForTurn] is used.
	wait func(context.Context, view) (view, error)
	// hurry is closed if a failure is to be returned without waiting for its clean-up. It may be nil.
	hurry <-chan struct{}
}

// errTicketReleased means that another handle has released the ticket with which a call has waited.
var errTicketReleased = errors.New("concurrency: the ticket was released")

// run joins the queue, waits until the participant owns, and calls take with the view that proves
// it. If take returns errTicketReleased, run joins again. If run fails, it deletes the ticket,
// unless other handles of the session own or wait with it. It returns
//
//   - rpctypes.ErrLeaseNotFound if the lease was lost before;
//   - [ErrSessionExpired] if the ticket or the lease is lost during the wait;
//   - [ErrLocked] for a join that does not wait;
//   - ctx.Err(), the error of take, or a permanent error of etcd.
//
// If an error says that the lease is lost, the session has ended.
func (a *acquisition) run(ctx context.Context, take func(view) error) (err error) {
	l := a.lease()
	l.use()
	defer l.unuse()
	if err := a.checkLease(); err != nil {
		return cmp.Or(ctx.Err(), err) // programs leave their loops on the error of ctx
	}
	a.enter()
	// A hook or the client may panic. Then nothing is known of the key, as after a lost response.
	v, err := view{mine: ticket{key: a.txn.key}}, context.Canceled
	defer func() { a.exit(v.mine, err) }()
	if v, err = a.obtain(ctx, take); err != ErrSessionExpired {
		return err
	}
	// The key is gone, or is deleted with the lease. Of several keys some may be left.
	if a.further == nil {
		v.mine = ticket{}
	}
	return a.verifyLease(ctx)
}

// obtain is run without the clean-up. Its view has the ticket after an error, too.
func (a *acquisition) obtain(ctx context.Context, take func(view) error) (v view, err error) {
	l := a.lease()
	// A former process may have left keys to the lease. It is enough to delete them once.
	inherited := l.since != 0
	for {
		v, err = a.join(ctx, a.txn)
		if inherited && (err == ErrLocked || err == nil && a.mayInherit(v)) {
			inherited = false
			if a.deleteInherited(ctx) && err == ErrLocked {
				continue
			}
		}
		if err == nil {
			a.trace.joined(v)
		}
		switch {
		case err != nil || v.owns():
		case a.txn.onlyIfFree:
			err = ErrLocked // and exit deletes the key
		case a.wait != nil:
			v, err = a.wait(ctx, v)
		default:
			v, err = a.waitForTurn(ctx, v)
		}
		if err == nil {
			err = l.loss() // it may have been lost before the ticket owned
		}
		if err == nil {
			err = take(v)
		}
		released := err == errTicketReleased || err == ErrSessionExpired && l.loss() == nil && a.slots().isDeleting(v.mine)
		if !released {
			return v, err
		}
	}
}

// hold holds the ticket of a view that proves its ownership, see [slots.hold].
func (a *acquisition) hold(v view, current *hold) (*hold, error) {
	h := a.slots().hold(v.mine, a, current)
	if h == nil {
		return nil, errTicketReleased
	}
	return h, nil
}

// report reports the result of the acquisition to the trace. If a hook panics, the caller does not
// learn that it has the lock, so report releases it.
func (a *acquisition) report(err error, release func()) {
	if err != nil {
		a.trace.gaveUp(err)
		return
	}
	panicked := true
	defer func() {
		if panicked {
			release()
		}
	}()
	a.trace.awaitAcquired()
	panicked = false
}

// join sends the transaction of the join until the participant has a ticket. Its view has the
// ticket, and those ahead.
//
// It returns [ErrLocked] if the join does not wait and others own. If no response has come, the
// view may be empty, because the slot remembers that a ticket may exist. After any other error the
// view has the ticket that exists.
func (q queue) join(ctx context.Context, txn join) (v view, err error) {
	for {
		var found *mvccpb.KeyValue
		known := q.slots().newest(txn.key)
		switch v, found, err = q.joinOnce(ctx, txn); {
		case err != nil:
			return v, err
		case v.mine != ticket{}:
		case v.rule.blocks(v.prefix, v.ahead):
			return view{}, ErrLocked
		default:
			txn.roomAt = v.header.Revision
			continue
		}
		// Revisions only go back when the store is restored from a backup.
		if v.mine.rev < known || v.mine.rev == known && found == nil {
			q.slots().rewind(txn.key, known)
		}
		deleting := q.slots().isDeleting(v.mine)
		if !deleting && found != nil {
			v, deleting, err = q.resumeTicket(ctx, txn, v, found)
		}
		if !deleting {
			return v, err
		}
		// The key that was found is being deleted by a request in flight. Delete it here, and join again.
		if _, err := q.remove(ctx, v.mine, q.slots().deletionsOf(v.mine)); err != nil && err != ErrSessionExpired {
			return v, err
		}
	}
}

// joinOnce sends the transaction until a server responds. It also returns the participant's key if
// that existed.
func (q queue) joinOnce(ctx context.Context, txn join) (v view, found *mvccpb.KeyValue, err error) {
	var short view
	send := q.joinFull
	if q.batcher != nil && !txn.onlyIfFree {
		send = q.joinBatched
		q.batcher.IfQuiet(func() { short, err = q.joinShort(ctx, &txn) })
	} else {
		short, err = q.joinShort(ctx, &txn)
	}
	if err != nil || short.owns() {
		return short, nil, err
	}
	if v, found, err = send(ctx, txn); err != nil {
		return short, nil, err
	}
	if q.directKV() != nil {
		q.session.streak.record(found == nil && v.mine != ticket{} && len(v.ahead) == 0)
	}
	return v, found, nil
}

// joinFull is [queue.joinOnce] in one request, whoever is in the queue.
func (q queue) joinFull(ctx context.Context, txn join) (v view, found *mvccpb.KeyValue, err error) {
	l := q.lease()
	resp, err := request(ctx, l, func(ctx context.Context) (*v3.TxnResponse, error) {
		return q.joinSent(l.client.Txn(ctx).If(txn.conditions()...).Then(txn.then()...).Else(txn.otherwise()...).Commit())
	})
	if err != nil {
		return view{}, nil, err
	}
	v, found = txn.joined(resp)
	return v, found, nil
}

// joinSent passes on the result of one attempt to join, and remembers if it may still be applied.
func (q queue) joinSent(resp *v3.TxnResponse, err error) (*v3.TxnResponse, error) {
	if err != nil && !retry.Answered(err) {
		q.expectLateJoin()
	}
	return resp, err
}

// resumeTicket continues with a ticket of the session that a join has found. It reads who is ahead,
// and gives the key the value of the join. If the ticket is gone from any of its queues, it reports
// that the rest has to be deleted.
func (q queue) resumeTicket(
	ctx context.Context, txn join, v view, found *mvccpb.KeyValue,
) (_ view, deleting bool, err error) {
	if !v.complete { // it is not the head
		v, err = q.readAhead(ctx, v.mine)
	}
	switch {
	case err == ErrSessionExpired:
		q.slots().discard(v.mine)
		return v, true, nil
	case err == nil && txn.onlyIfFree && !v.owns():
		return view{}, false, ErrLocked
	case err == nil && txn.setsValue:
		v, err = q.setValue(ctx, v, found, txn.value)
	}
	return v, false, err
}

// setValue gives the session's key the value. It overwrites only what it has read, so that a write
// that arrives late does not undo a later one, for instance a proclamation.
func (q queue) setValue(ctx context.Context, v view, found *mvccpb.KeyValue, value string) (view, error) {
	for l := q.lease(); string(found.Value) != value; {
		resp, err := request(ctx, l, func(ctx context.Context) (*v3.TxnResponse, error) {
			return l.client.Txn(ctx).
				If(v3.Compare(v3.ModRevision(v.mine.key), "=", found.ModRevision)).
				Then(v3.OpPut(v.mine.key, value, v3.WithLease(q.session.id))).
				Else(v3.OpGet(v.mine.key)).Commit()
		})
		if err != nil {
			return v, err
		}
		if v.owns() {
			v.header = resp.Header // the ticket owned at that revision, too
		}
		if resp.Succeeded {
			break
		}
		kvs := resp.Responses[0].GetResponseRange().Kvs
		if !v.mine.firstOf(kvs) {
			return v, ErrSessionExpired
		}
		found = kvs[0] // somebody else has written a value
	}
	return v, nil
}
