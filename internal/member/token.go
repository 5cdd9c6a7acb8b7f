package member

import (
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/retry"
)

// A member checks each new watch against the token with which its stream was opened, and keeps a default token
// alive only while it sees it. After a move, no request shows that token to the member any more.

// pingEvery is short because the client doesn't know how long its token lives.
const pingEvery = 2 * time.Second

// A tokenStream keeps the token of a stream of watches alive after the client has moved. It pings: it asks for a
// watch of no keys, which the member refuses after it has looked at the token.
//
// If the token expires all the same, as a JWT does, the next new watch breaks the stream off. etcd's client
// then logs in, and opens another.
type tokenStream struct {
	grpc.ClientStream
	call *call

	sending sync.Mutex // held while a message is sent, and guards closed
	closed  bool

	mu       sync.Mutex // guards the fields below
	creating int        // watches of the program without a response
	pinged   bool       // the response to a ping comes before theirs
	expired  bool
}

func keepToken(opened grpc.ClientStream, c *call) *tokenStream {
	s := &tokenStream{ClientStream: opened, call: c}
	go func() {
		for retry.Sleep(c.ctx, pingEvery); c.ctx.Err() == nil; retry.Sleep(c.ctx, pingEvery) {
			if c.route.Load().left() {
				s.ping()
			}
		}
	}()
	return s
}

func (s *tokenStream) ping() {
	s.sending.Lock()
	defer s.sending.Unlock()
	s.mu.Lock()
	due := !s.closed && !s.expired && !s.pinged && s.creating == 0
	s.pinged = s.pinged || due
	s.mu.Unlock()
	if due {
		noKeys := &pb.WatchCreateRequest{Key: []byte(probeKey), RangeEnd: []byte(probeKey)}
		// After an error, RecvMsg has the reason.
		_ = s.ClientStream.SendMsg(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: noKeys}})
	}
}

func (s *tokenStream) SendMsg(m any) error {
	s.sending.Lock()
	defer s.sending.Unlock()
	if req, _ := m.(*pb.WatchRequest); req.GetCreateRequest() != nil {
		s.mu.Lock()
		s.creating++
		s.mu.Unlock()
	}
	return s.ClientStream.SendMsg(m)
}

func (s *tokenStream) CloseSend() error {
	s.sending.Lock()
	defer s.sending.Unlock()
	s.closed = true
	return s.ClientStream.CloseSend()
}

func (s *tokenStream) RecvMsg(m any) error {
	for {
		err := s.ClientStream.RecvMsg(m)
		resp, _ := m.(*pb.WatchResponse)
		if err != nil || !resp.GetCreated() {
			return err
		}
		rejected := strings.HasSuffix(resp.CancelReason, rpctypes.ErrInvalidAuthToken.Error())
		switch {
		case s.answersPing(rejected):
			resp.Reset()
		case rejected && s.call.route.Load().left():
			s.call.cancel(errBrokenOff)
			return errBrokenOff
		default:
			return nil
		}
	}
}

// answersPing accounts for the response to the oldest request for a watch, and reports whether that was a ping.
func (s *tokenStream) answersPing(rejected bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expired = s.expired || rejected
	if s.pinged {
		s.pinged = false
		return true
	}
	s.creating--
	return false
}
