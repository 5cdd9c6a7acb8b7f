// Package sharing decides which calls may share something: a batch, a place, a ticket, a watch or a value. They may only if
// nothing can tell them apart. A wrapper or an interceptor of the program can tell any two calls apart, because it may pick a
// tenant, add credentials or refuse a request by the values of its context. A gateway can tell them apart by their gRPC metadata.
//
// A call that may not share can still borrow a stream of watches; see watch/callers.go.
package sharing

import (
	"context"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/rawclient"
)

// A Rule decides for the calls of one client.
type Rule struct {
	Raw  *rawclient.Client
	keys contexts.Keys
}

// Shares reports whether a call with ctx may share with all others for which that is true.
func (r *Rule) Shares(ctx context.Context) bool {
	return r.Raw.Unseen() && contexts.ScopeOf(ctx) == ""
}

// BeginCall returns the context for the requests of a call. Unless the call [Rule.Shares], it also returns a Caller, whose
// values all requests on its behalf have to carry. The call has to end with [contexts.Caller.End].
func (r *Rule) BeginCall(ctx context.Context) (context.Context, *contexts.Caller) {
	if r.Shares(ctx) {
		return ctx, nil
	}
	return contexts.NewCaller(ctx, &r.keys)
}
