package member

import (
	"context"
	"io"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/contexts"
)

const watchMethod = "/etcdserverpb.Watch/Watch"

// abandonAfter is the least time that a new watch gets for its response on a stream whose member can't be probed.
const abandonAfter = 5 * time.Second

// resumable reports whether the method is a stream that its users open again after a lost connection.
func resumable(method string) bool {
	return method == watchMethod || method == "/etcdserverpb.Lease/LeaseKeepAlive"
}

// interceptStream makes watches and renewals move with the client.
func interceptStream(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if !resumable(method) { // such as that of GetStream, which takes as long as its reader needs
		return open(context.WithValue(ctx, lengthyKey{}, true), desc, cc, method, opts...)
	}
	c := newCall(ctx, true)
	opened, err := open(c.ctx, desc, cc, method, opts...)
	if err != nil {
		c.cancel(nil)
		return nil, c.explain(err)
	}

	s := &stream{ClientStream: opened, call: c}
	r := c.route.Load()
	if method != watchMethod || r == nil {
		return s, nil
	}

	// The library's own watches start over in the present, and replace a stream whose token has expired.
	if contexts.IsRepeatable(ctx) {
		s.settles = time.Now().Before(r.stay.settlesOwnWatchesUntil)
		return s, nil
	}

	s.settles = true
	if r.token != "" {
		s.ClientStream = keepToken(opened, c)
	}
	return s, nil
}

// A stream times the responses to its messages. Renewals are all that an idle holder or waiter sends, so
// they have to reveal a bad member.
type stream struct {
	grpc.ClientStream
	call    *call
	settles bool // the stream is settled by its first response, see watches.go

	mu       sync.Mutex  // guards the fields below
	answered bool        // there has been a response
	pending  *pending    // for the first message since the last response
	abandon  *time.Timer // likewise, if the call is unsupervised
}

func (s *stream) SendMsg(m any) error {
	if watch, ok := m.(*pb.WatchRequest); !ok || watch.GetCreateRequest() != nil { // the others may get no response
		s.expect()
	}
	err := s.ClientStream.SendMsg(m)
	if err == io.EOF { // RecvMsg has the reason
		return err
	}
	return s.call.explain(err)
}

func (s *stream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if r, ok := m.(response); ok && err == nil {
		s.call.answeredBy(r.GetHeader())
	}
	s.received(err)
	if err != nil {
		s.call.cancel(nil)
	}
	return s.call.explain(err)
}

func (s *stream) expect() {
	r := s.call.route.Load()
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case r == nil: // an interceptor serves the stream, or the program has replaced the balancer
	case s.isUnsupervised(r) && s.abandon == nil:
		// On a slow server, another stream would be no quicker, and its waiters would all read again.
		usual := max(r.stay.usual.Load(), r.selector.current.Load().usual.Load())
		patience := max(abandonAfter, 4*time.Duration(usual))
		s.abandon = time.AfterFunc(patience, func() { s.call.cancel(errBrokenOff) })
	case s.pending != nil:
		s.pending.remind()
	default:
		st := r.selector.current.Load() // the client may have come back to the stream's member
		if st.conn != r.stay.conn {
			st = r.stay
		}
		s.pending = st.expect(!s.answered) // etcd's gRPC proxy holds back all responses for a lease but the first
	}
}

// isUnsupervised reports whether the stream is on a connection that no probe tests.
func (s *stream) isUnsupervised(r *route) bool {
	skippedGoAway := r.left() && !s.settles // see [ownWatches]
	return skippedGoAway || s.call.unsupervised.Load()
}

func (s *stream) received(err error) {
	r := s.call.route.Load()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending != nil {
		s.pending.stop() // streams don't wait for Raft, so a quick response says nothing about an overload
	}
	if s.abandon != nil {
		s.abandon.Stop()
	}
	switch {
	case r == nil:
	case err == nil && !s.settles:
		r.selector.noteUse()
	case err == nil:
		if !s.answered {
			r.selector.settle(s.call, r)
		}
	case !memberAtFault(err):
	case s.answered: // a gateway may end streams after a while
		r.stay.suspect()
	default:
		r.stay.failed(err, time.Now())
	}
	s.pending, s.abandon, s.answered = nil, nil, true
}
