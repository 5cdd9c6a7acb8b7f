package concurrency

import (
	"context"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/retry"
)

// releaseKind says what a release ends.
type releaseKind int

const (
	oneHold   releaseKind = iota
	allHolds              // of the grant
	afterWork             // one hold, whose loss during the work has to be reported
)

// release ends a hold, or all holds of its grant, and deletes the ticket if none is left. For the
// results see [queue.leave]. It may be called again after an error.
func (q queue) release(ctx context.Context, h *hold, kind releaseKind) (header *pb.ResponseHeader, err error) {
	trace, last := q.slots().release(h, kind == allHolds)
	if last {
		header, err = q.leave(ctx, h, kind)
	}
	if err != ErrSessionExpired {
		trace.await(trace.released(ctx, err))
	} else if trace.isHeld() {
		trace.lost(q.verifiedLossCause(ctx))
	}
	return header, err
}

// leave deletes the ticket of h, as [slots.release] has decided. It returns [ErrSessionExpired] if
// the ownership was lost before, with a header if a server has found the key gone. After any other
// error the deletion continues in the background, because the ticket blocks everybody behind it.
func (q queue) leave(ctx context.Context, h *hold, kind releaseKind) (header *pb.ResponseHeader, err error) {
	l, g := q.lease(), h.grant
	l.use()
	defer l.unuse()
	if q.batcher != nil && !q.proofDue() {
		header, err = q.removeBatched(ctx, g.ticket, &g.deletions)
	} else {
		header, err = q.remove(ctx, g.ticket, &g.deletions)
	}
	if err == ErrSessionExpired && header != nil && !q.wasLost(ctx, h, kind) {
		err = nil
	}
	failed := err != nil && err != ErrSessionExpired
	q.slots().released(g, failed)
	if failed {
		q.clean(g.ticket)
	} else if header == nil {
		q.removeAfterLoss(ctx, g.ticket)
	}
	return header, err
}

// removeAfterLoss deletes a ticket of a session that has given its lease up. The lease may still
// exist, because the servers extend all leases after an outage. The outage may also last, so the
// caller waits only for a moment, and the deletion continues until the session is closed.
func (q queue) removeAfterLoss(ctx context.Context, t ticket) {
	l := q.lease()
	if l.revoked.Load() {
		return
	}
	remove := func(ctx context.Context) {
		// After a permanent error the key expires with the lease.
		_, _ = retry.Call(ctx, l.state.caller(l.patience(), nil), func(ctx context.Context) (*v3.TxnResponse, error) {
			return q.sendRemoval(ctx, t)
		})
	}
	bound, cancel := context.WithTimeout(ctx, cleanUpWait)
	defer cancel()
	bound, stop := retry.UntilClosed(bound, l.client)
	defer stop()
	remove(bound)
	if bound.Err() != nil {
		l.background(remove)
	}
}

// remove deletes the ticket, and never a later one with the same key. The deletion has to be
// decided in the slot before. deletions counts the requests that may have deleted it. If the ticket
// was gone already, remove returns [ErrSessionExpired].
func (q queue) remove(ctx context.Context, t ticket, deletions *atomic.Int64) (*pb.ResponseHeader, error) {
	resp, err := request(ctx, q.lease(), func(ctx context.Context) (*v3.TxnResponse, error) {
		deletions.Add(1)
		if q.proofDue() {
			switch resp, err := q.removeWithProof(ctx, t); {
			case err == nil && resp.Succeeded, err != nil && retry.Transient(err):
				return resp, err
			case err != nil && !retry.Answered(err):
				deletions.Add(1)
			}
		}
		return q.sendRemoval(ctx, t)
	})
	switch {
	case err != nil:
		return nil, err
	case !resp.Succeeded:
		deletions.Add(-1)
		return resp.Header, ErrSessionExpired
	}
	return resp.Header, nil
}

// wasLost reports whether a ticket that a deletion has found gone was lost. If another request of
// this process may have deleted it, only a lease that is gone too shows that.
func (q queue) wasLost(ctx context.Context, h *hold, kind releaseKind) bool {
	if h.deletions.Load() == 0 {
		return true
	}
	if kind != afterWork {
		return false // not worth a request
	}
	ctx, cancel := context.WithTimeout(ctx, cleanUpWait)
	defer cancel()
	return q.verifiedLossCause(ctx) == ErrLeaseGone
}

// sendRemoval sends the transaction that deletes the ticket. It succeeds if the ticket was in all its
// queues. Otherwise it deletes what is left.
func (q queue) sendRemoval(ctx context.Context, t ticket) (*v3.TxnResponse, error) {
	if kv := q.directKV(); kv != nil {
		return kv.DeleteIfCreatedAt(ctx, t.key, t.rev)
	}
	present, then, els := q.removal(t)
	return q.lease().client.Txn(ctx).If(present...).Then(then...).Else(els...).Commit()
}

func (q queue) removal(t ticket) (present []v3.Cmp, then, els []v3.Op) {
	for _, t := range q.tickets(t) {
		present = append(present, t.exists())
		then = append(then, on(deleteKey, t.key, ""))
		if q.further != nil {
			els = append(els, v3.OpTxn([]v3.Cmp{t.exists()}, []v3.Op{v3.OpDelete(t.key)}, nil))
		}
	}
	return present, then, els
}
