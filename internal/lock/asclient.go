package lock

import (
	"context"
	"errors"

	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/retry"
)

// The credentials of a call that may not share can expire, or be throttled, while its ticket still exists. A request about that
// ticket is then repeated with the credentials of the client, which upstream's cleanup has too.
//
// Such a request may see the keys of another tenant. No two tenants have a ticket with the same revision, so a request that finds
// the ticket has found the right one, and a guarded deletion deletes no other. But a request that misses it proves nothing. For
// the same reason, the [sweeper] never reads as the client: it knows no revision, and would take any key for its own.

// asClient calls send with each context that may stand in for that of p.caller, until send has found the ticket. ctx is that of
// [lease.Lease.Go], which has the values of the client.
func (p participant) asClient(ctx context.Context, send func(context.Context) (found bool)) bool {
	callerCtx, cancel := p.caller.Lend(ctx)
	defer cancel()

	// The program may take the tenant from a value, and only the credentials from the metadata.
	if !p.lease().Conn().Unseen() && contexts.ScopeOf(callerCtx) != contexts.ScopeOf(ctx) {
		ofClient, _ := metadata.FromOutgoingContext(ctx)
		if found := send(metadata.NewOutgoingContext(callerCtx, ofClient)); found {
			return true
		}
	}
	return send(ctx)
}

// deleteAsClient makes attempt n of a cleanup as the client, and returns the result of its last request.
func (p participant) deleteAsClient(ctx context.Context, t Ticket, n int) (d deletion) {
	p.asClient(ctx, func(ctx context.Context) bool {
		d = p.sendCleanup(ctx, t, n)
		return d.outcome == deleted
	})
	return d
}

// maxFutileAttempts ends the cleanup of a caller that has been refused for over ten minutes. Its key may well be gone, which no
// response could ever confirm. If it is not, it stays until the next call for its name.
//
// An attempt is futile if the deletion as the client has missed the ticket, or was [refusedOnTheWay]. But such a refusal counts only
// if the session has joined a queue since the last one. While a gateway lets no join through, it has an outage that may end, and
// no further cleanups can pile up.
const maxFutileAttempts = 300

// refusedOnTheWay reports whether err is a permanent error of the program or a gateway, and not of etcd.
func refusedOnTheWay(err error) bool {
	return err != nil && !retry.Transient(err) && !retry.Answered(err)
}

// errUnread is why a lock counts as lost if the read of its caller is held up. Unlike a timeout, it can't be taken for the work's own.
var errUnread = errors.New("concurrency: the lock's key may have been deleted, and its read got no response")

// confirm reports whether the ticket is in all its queues. ctx is that of [lease.Lease.Go]. If the read for p.caller fails, confirm
// returns its error, unless a read as the client finds the ticket. Each read outwaits any outage that the session can survive.
func (p participant) confirm(ctx context.Context, t Ticket) (exists bool, err error) {
	find := func(ctx context.Context) (bool, error) {
		read, _, err := p.session.read(ctx, p.ownRanges(t.Key), 0)
		return err == nil && p.inAllQueues(t, read), err
	}

	if p.caller == nil {
		return find(ctx)
	}

	callerCtx, cancel := p.caller.Lend(ctx)
	defer cancel()
	callerCtx, cancel = context.WithTimeoutCause(callerCtx, max(p.lease().TTL(), callerTimeout), errUnread)
	defer cancel()
	if exists, err = find(callerCtx); err == nil {
		return exists, nil
	}
	if context.Cause(callerCtx) == errUnread {
		err = errUnread
	}

	ctx, cancel = context.WithTimeout(ctx, p.lease().TTL())
	defer cancel()
	found := p.asClient(ctx, func(ctx context.Context) bool {
		found, _ := find(ctx)
		return found
	})
	if found {
		return true, nil
	}
	return false, err
}
