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

// abandonAfter is the shortest timeout for a response on a stream whose connection no probe tests; see
// [stream.isUnsupervised]. The timeout is longer if the member is usually slow. When it expires, the stream is broken off.
const abandonAfter = 5 * time.Second

// resumable reports whether the method is a stream that its users open again after a lost connection.
func resumable(method string) bool {
	return method == watchMethod || method == "/etcdserverpb.Lease/LeaseKeepAlive"
}

// interceptStream makes watches and renewals move with the client.
func interceptStream(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if !resumable(method) { // for example the stream of GetStream, which lasts as long as its reader needs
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

	// A repeatable ctx marks the library's own watches. They resume at the current revision, so they normally need not be
	// [settled]. They don't need keepToken either, because the library replaces a stream whose token has expired.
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

// A stream wraps a gRPC stream of watches or renewals, and times the responses to its messages. An idle holder or waiter
// sends nothing but renewals, so only their latency can reveal a bad member.
type stream struct {
	grpc.ClientStream
	call    *call
	settles bool // from its first response on, the stream stays on its member when the client moves, see watches.go

	mu       sync.Mutex  // guards the fields below
	answered bool        // there has been a response
	pending  *pending    // times the first message that was sent since the last response
	abandon  *time.Timer // breaks the stream off if that message gets no response; set only if isUnsupervised
}

func (s *stream) SendMsg(m any) error {
	if watch, ok := m.(*pb.WatchRequest); !ok || watch.GetCreateRequest() != nil { // other watch requests may get no response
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
		// The timeout grows with the latency. If the server is merely slow, a new stream would be no quicker, and would
		// make all waiters read their keys again.
		usual := max(r.stay.usual.Load(), r.selector.current.Load().usual.Load())
		patience := max(abandonAfter, 4*time.Duration(usual))
		s.abandon = time.AfterFunc(patience, func() { s.call.cancel(errBrokenOff) })
	case s.pending != nil:
		s.pending.remind()
	default:
		st := r.selector.current.Load() // prefer the current [stay], if the client is back on the stream's member
		if st.conn != r.stay.conn {
			st = r.stay
		}
		// Only the first response has to be prompt, because etcd's gRPC proxy holds back the later responses for a lease.
		s.pending = st.expect(!s.answered)
	}
}

// isUnsupervised reports whether the stream is on a connection that no probe tests.
func (s *stream) isUnsupervised(r *route) bool {
	skippedGoAway := r.left() && !s.settles // it has stayed on the old connection after a GOAWAY, see [ownWatches]
	return skippedGoAway || s.call.unsupervised.Load()
}

func (s *stream) received(err error) {
	r := s.call.route.Load()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending != nil {
		// Don't record the latency with [pending.end]. Streams don't wait for Raft, so they can be quick in an overload.
		s.pending.stop()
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
	case s.answered: // the stream has worked, so don't blame the member: a gateway may end streams after a while
		r.stay.suspect()
	default:
		r.stay.failed(err, time.Now())
	}
	s.pending, s.abandon, s.answered = nil, nil, true
}
