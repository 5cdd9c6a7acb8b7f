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

// errBrokenOff is the error of a call that this package has broken off (canceled) so that it is sent again. It has the
// status of a lost connection, which both the library and etcd's client retry.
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
	unsupervised atomic.Bool           // no probe can use the stream's connection, see [selector.dropWatches]
}

// A route says where a call was sent.
type route struct {
	selector *selector
	stay     *stay
	detach   func() bool // takes the call out of its [group]; returns false if it is too late
	token    string      // the client's auth token when the stream was opened; empty for a request
}

// left reports whether the [stay] in which the call was sent is over.
func (r *route) left() bool { return r.stay != r.selector.current.Load() }

type callKey struct{}

// newCall returns a new [call] c. The caller sends it with c.ctx, and calls c.cancel when it is over.
func newCall(ctx context.Context, isStream bool) *call {
	c := &call{isStream: isStream}
	c.ctx, c.cancel = context.WithCancelCause(context.WithValue(ctx, callKey{}, c))
	return c
}

// callOf returns the call in ctx. It returns nil if there is none, which means that the request must not be broken off.
func callOf(ctx context.Context) *call {
	c, _ := ctx.Value(callKey{}).(*call)
	return c
}

// isOwnWatch reports whether the call is a stream of the [ownWatches]. The context alone doesn't show that, because the
// login for such a stream is sent with the stream's context.
func (c *call) isOwnWatch() bool { return c.isStream && contexts.WatchCount(c.ctx) != nil }

// route returns the current [stay], which says where to send c. It also adds c to a [group]. Breaking off that group
// cancels c, unless detach was called first. c is nil for a call that must not be broken off.
func (s *selector) route(c *call) (st *stay, detach func() bool) {
	if c == nil {
		return s.current.Load(), func() bool { return false }
	}

	token := ""
	if c.isStream {
		token = rawclient.Token(s.current.Load().conn)
	}

	// Join the group before loading s.current. In the other order, a concurrent move could leave c on the old member.
	brokenOff := s.groupOf(c).join()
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
