package lock

import (
	"cmp"
	"context"

	"example.com/etcd/concurrency/internal/lease"
)

// An attempt is one try of a participant to get the lock. It is a user of its key, see [ownKey.enter],
// and ends with exit or abandon.
type attempt struct {
	participant
	txn joinTxn
	// queue is what the attempt knows of the queue. After an error it still has the attempt's ticket. If
	// that ticket has a key but no revision, the key may or may not exist.
	queue snapshot
}

// join gets the attempt a ticket, see [participant.join].
func (a *attempt) join(ctx context.Context) (err error) {
	former := a.queue.mine
	a.queue.mine = Ticket{Key: a.txn.key} // in case the client panics
	a.queue, err = a.participant.join(ctx, a.txn)
	a.queue.mine = cmp.Or(a.queue.mine, former)
	if err != nil && err != ErrLocked {
		return err
	}
	switch {
	case a.lease().AdoptedAt() != 0 && (err == ErrLocked || a.mayHideInherited(a.queue)):
		a.search(ctx).wait(ctx, a.lease())
	case a.txn.onlyIfFree && !a.queue.complete: // a try may have missed a leftover, see [waiter.replanSearch]
		a.searchLater()
	}
	return err
}

// failed returns the error for a join or a wait that has ended with err. If the ticket is gone, it
// finds out whether the lease is gone too.
func (a *attempt) failed(ctx context.Context, err error) error {
	if err != lease.ErrSessionExpired {
		return err
	}
	// Of several keys some may be left, and a lease may outlive the deadline or the Close of its session. In
	// these cases the attempt keeps its ticket, so that abandon deletes it. After Close, though, a successor
	// may be waiting with it.
	if l := a.lease(); a.more != nil || a.lossCause() == lease.ErrDeadline || l.Closed() && !l.MayBeHandedOn() {
		return a.lease().Verify(ctx)
	}
	t := a.queue.mine
	a.queue.mine = Ticket{}
	if t.Rev != 0 && a.lossCause() == ErrKeyDeleted {
		a.session.updateKey(t.Key, func(k *sharedKey) { k.end(t.Rev) })
		a.expectOlderTicket(t)
	}
	return a.lease().Verify(ctx)
}

// abandon ends an attempt that has failed, and returns the cleanups of what it may have left.
func (a *attempt) abandon(waits bool) cleanups {
	t := a.queue.mine
	all := a.exit(a.txn.key, waits, t.Rev)
	if t.Rev != 0 {
		return all
	}
	if t.Key != "" {
		a.expectLateJoins(1)
	}
	return append(all, a.sweepNow(a.txn.keys)...)
}

// exit ends a use of the key, and starts a cleanup if [ownKey.exit] asks for one.
func (p participant) exit(key string, waits bool, unused int64) cleanups {
	var leftover int64
	p.session.updateKey(key, func(k *sharedKey) { leftover = k.exit(waits, unused) })
	if leftover == 0 {
		return nil
	}
	return cleanups{p.cleanUp(Ticket{key, leftover})}
}
