package member

import (
	"context"
	"io"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// resumable reports whether the method is a stream that its users open again after a lost connection.
func resumable(method string) bool {
	return method == "/etcdserverpb.Watch/Watch" || method == "/etcdserverpb.Lease/LeaseKeepAlive"
}

// interceptStream makes watches and renewals move with the client.
func interceptStream(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if !resumable(method) {
		return open(ctx, desc, cc, method, opts...)
	}
	c := newCall(ctx, true)
	opened, err := open(c.ctx, desc, cc, method, opts...)
	if err != nil {
		c.cancel(nil)
		return nil, c.explain(err)
	}
	return &stream{ClientStream: opened, call: c}, nil
}

// A stream times the responses to its messages. Renewals are all that an idle holder or waiter sends, so
// they have to reveal a bad member.
type stream struct {
	grpc.ClientStream
	call *call

	mu       sync.Mutex // guards the fields below
	answered bool       // there has been a response
	pending  *pending   // for the first message since the last response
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
	s.received(err)
	if err != nil {
		s.call.cancel(nil)
	}
	return s.call.explain(err)
}

func (s *stream) expect() {
	st := s.call.stay.Load()
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case st == nil: // an interceptor serves the stream, or the program has replaced the balancer
	case s.pending != nil:
		s.pending.remind()
	case s.answered: // etcd's gRPC proxy holds back all responses for a lease but the first
		s.pending = st.expectSometime()
	default:
		s.pending = st.expect()
	}
}

func (s *stream) received(err error) {
	st := s.call.stay.Load()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending != nil {
		s.pending.stop()
	}
	switch {
	case st == nil || err == nil || !memberAtFault(err):
	case s.answered: // a gateway may end streams after a while
		st.suspect()
	default:
		st.failed(err, time.Now())
	}
	s.pending, s.answered = nil, true
}
