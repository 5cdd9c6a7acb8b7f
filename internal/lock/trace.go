package lock

import (
	"context"
	"strings"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/hooks"
)

// traceRequested begins the trace of a call that asks for the lock.
func (p participant) traceRequested(ctx context.Context, election bool) *hooks.Acquisition {
	contexts.MustExist(ctx)
	t := p.lease().Trace()
	if !t.TracesLocks() {
		return nil
	}
	e := p.event(ctx, Ticket{Key: p.key()})
	e.Election = election
	return t.Requested(e)
}

// event describes a ticket of the participant.
func (p participant) event(ctx context.Context, t Ticket) hooks.Event {
	e := hooks.Event{Name: strings.TrimSuffix(p.prefix, "/"), Lease: p.session.id, Key: t.Key, Token: t.Rev, Ctx: ctx}
	if p.more != nil {
		var names []string
		for _, prefix := range p.prefixes() {
			names = append(names, strings.TrimSuffix(prefix, "/"))
		}
		e.Name, e.Names = strings.Join(names, ", "), &names
	}
	return e
}

func (p participant) traceDeletion(t Ticket) *hooks.Deletion {
	return p.lease().Trace().Deleting(p.event(context.Background(), t), p.lease().Err)
}
