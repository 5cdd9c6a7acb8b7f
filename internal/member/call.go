package member

import (
	"context"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/rawclient"
)

// errBrokenOff looks like a lost connection, after which the library and etcd's client send again.
var errBrokenOff = status.Error(codes.Unavailable, "concurrency: broken off after a change of the member or of etcd's leader")

// A call is a request or a stream that may be broken off. An interceptor puts it into the context, where
// the picker finds it.
type call struct {
	ctx      context.Context
	cancel   context.CancelCauseFunc
	isStream bool
	isLogin  bool

	route        atomic.Pointer[route] // set by the picker
	memberID     atomic.Uint64         // set by the first response
	unsupervised atomic.Bool           // see [selector.dropWatches]
}

// A route says where a call was sent.
type route struct {
	selector *selector
	stay     *stay
	detach   func() bool // keeps the call from being broken off with its group, unless that has begun
	token    string      // with which a stream is opened
}

// left reports whether the client has moved since.
func (r *route) left() bool { return r.stay != r.selector.current.Load() }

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

// isOwnWatch reports whether the call is one of the [ownWatches]. The login of such a stream has its context too.
func (c *call) isOwnWatch() bool { return c.isStream && contexts.WatchCount(c.ctx) != nil }

// route returns the stay for a call, and has the call broken off with its group unless detach is called first.
func (s *selector) route(c *call) (st *stay, detach func() bool) {
	if c == nil {
		return s.current.Load(), func() bool { return false }
	}

	token := ""
	if c.isStream {
		token = rawclient.Token(s.current.Load().conn)
	}

	brokenOff := s.groupOf(c).join() // first, or a call could go to the old member and miss the move
	st = s.current.Load()
	detach = context.AfterFunc(brokenOff, func() {
		if c.isOwnWatch() {
			watchCount := contexts.WatchCount(c.ctx)
			s.ownWatches.moved.Add(int64(watchCount()))
		}
		c.cancel(errBrokenOff)
	})
	c.route.Store(&route{s, st, detach, token})
	return st, detach
}

func (s *selector) groupOf(c *call) *group {
	switch {
	case c.isOwnWatch():
		return &s.ownWatches.streams
	case c.isStream:
		return &s.inFlight.streams
	case c.isLogin && time.Now().Before(s.current.Load().burstUntil):
		return &s.inFlight.burst
	}
	return &s.inFlight.requests
}

// answeredBy records the member that has sent a response.
func (c *call) answeredBy(header *pb.ResponseHeader) {
	if r, id := c.route.Load(), header.GetMemberId(); r != nil && id != 0 && c.memberID.CompareAndSwap(0, id) {
		r.stay.memberID.CompareAndSwap(0, id)
	}
}

// explain returns errBrokenOff in place of the error of a call that was broken off.
func (c *call) explain(err error) error {
	if err != nil && context.Cause(c.ctx) == errBrokenOff {
		return errBrokenOff
	}
	return err
}
