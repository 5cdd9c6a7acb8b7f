package member

import (
	"context"
	"sync/atomic"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// errMoved looks like a lost connection, after which the library and etcd's client send again.
var errMoved = status.Error(codes.Unavailable, "concurrency: the client has moved to another member")

// A call is a request or a stream that may be broken off. An interceptor puts it into the context, where
// the picker finds it.
type call struct {
	ctx      context.Context
	cancel   context.CancelCauseFunc
	isStream bool
	stay     atomic.Pointer[stay] // during which it was sent
}

type callKey struct{}

// newCall returns a call that is to be sent with its ctx, and canceled when it is over.
func newCall(ctx context.Context, isStream bool) *call {
	c := &call{isStream: isStream}
	c.ctx, c.cancel = context.WithCancelCause(context.WithValue(ctx, callKey{}, c))
	return c
}

// callOf returns nil if what is sent with ctx must not be broken off.
func callOf(ctx context.Context) *call {
	c, _ := ctx.Value(callKey{}).(*call)
	return c
}

// attach has the call broken off when the client moves, unless detach is called first.
func (c *call) attach(st *stay) (detach func() bool) {
	if c == nil {
		return func() bool { return false }
	}
	c.stay.Store(st)
	until := st.requests
	if c.isStream {
		until = st.streams
	}
	return context.AfterFunc(until.ctx, func() { c.cancel(errMoved) })
}

// explain returns errMoved in place of the error of a call that was broken off.
func (c *call) explain(err error) error {
	if err != nil && context.Cause(c.ctx) == errMoved {
		return errMoved
	}
	return err
}
