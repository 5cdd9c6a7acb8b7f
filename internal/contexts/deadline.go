package contexts

import (
	"context"
	"time"
)

// Some programs detach a context from its parent with a type of their own, which overrides Done and Err but not Deadline.
// Such a context is still live after the deadline that it reports. That has two effects: gRPC refuses to send any request
// with it, and [context.WithTimeout] starts no timer, because it expects the earlier deadline to end the context.
//
// [WithoutPastDeadline] works around both, but only in part:
//
//   - retry.Call uses it, but Read and Write of retry.Client don't. So once the deadline has passed, writes that must not be
//     repeated fail, and so do the reads of Leader, LeaderOf and Inspect.
//   - While the deadline is still ahead, the context looks like any other. [WithTimeout] then starts no timer for a later
//     timeout, because it expects the context to end first. So a call that began before the deadline, such as NewSession or
//     Held.Release, may have no timeout, and wait until an outage is over.

// WithoutPastDeadline returns ctx, unless the deadline of ctx has passed. Then it returns a context that ends with ctx, but
// reports no deadline. This also affects an ordinary context, which ends only a moment after its deadline: a request may
// still be sent in that moment.
func WithoutPastDeadline(ctx context.Context) context.Context {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= 0 {
		return withoutDeadline{ctx}
	}
	return ctx
}

type withoutDeadline struct{ context.Context }

func (withoutDeadline) Deadline() (deadline time.Time, ok bool) { return time.Time{}, false }

func (c withoutDeadline) String() string { return Name(c.Context) }

// WithDeadline is [context.WithDeadline] for a context of the program, which may have outlived its own deadline.
func WithDeadline(ctx context.Context, deadline time.Time) (context.Context, context.CancelFunc) {
	return context.WithDeadline(WithoutPastDeadline(ctx), deadline)
}

// WithTimeout is [WithDeadline] with a timeout.
func WithTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	return WithDeadline(ctx, time.Now().Add(timeout))
}
