package member

import (
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/rawclient"
	"example.com/etcd/concurrency/internal/retry"
)

// A member checks each new watch against the token with which its stream was opened, and keeps a default token
// alive only while it sees it. After a move or another login, no request shows that token to the member any more.

// pingEvery is the pause between pings after a move. It is short, because the client doesn't know how long its token
// lives, and without the move its requests would have kept it alive. After a mere login, the pause is showEvery.
const pingEvery = 2 * time.Second

// A tokenStream keeps the token of a stream of watches alive when nothing else does. It pings: it asks for a
// watch of no keys, which the member refuses after it has looked at the token.
//
// If the token of a stream that has stayed behind expires all the same, as a JWT does, the next new watch breaks
// the stream off. etcd's client then logs in, and opens another.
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
	if rawclient.Extensible(c.route.Load().token) {
		go s.keepPinging(c.route.Load())
	}
	return s
}

func (s *tokenStream) keepPinging(r *route) {
	for last := time.Now(); s.call.ctx.Err() == nil; {
		retry.Sleep(s.call.ctx, pingEvery)
		if r.left() || time.Since(last) >= showEvery && rawclient.Token(r.stay.conn) != r.token {
			s.ping()
			last = time.Now()
		}
	}
}

func (s *tokenStream) ping() {
	s.sending.Lock()
	defer s.sending.Unlock()
	s.mu.Lock()
	due := !s.closed && !s.expired && !s.pinged && s.creating == 0
	s.pinged = s.pinged || due
	s.mu.Unlock()
	if due {
		// Before etcd 3.5.6, a refusal silences the watch that has the ID of the request, and the first one has 0.
		noKeys := &pb.WatchCreateRequest{Key: []byte(rawclient.PingKey), RangeEnd: []byte(rawclient.PingKey), WatchId: -1}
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

// CloseSend ends the pings, because a [grpc.ClientStream] allows no SendMsg during or after it. etcd's client never calls
// it, but a program with a gRPC stream of its own may.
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
