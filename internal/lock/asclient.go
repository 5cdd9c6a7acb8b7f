package lock

import (
	"context"

	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency/internal/contexts"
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
