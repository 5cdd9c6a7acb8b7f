package fault

import (
	"context"
	"errors"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
)

// Intercept returns faults for the client that is dialed with the options. They apply to gRPC
// requests, below the retries of etcd's client:
//
//   - Txn is every transaction and every deletion;
//   - KeepAlive is a stream of renewals, and KeepAliveOnce a renewal on any of them;
//   - Watch is the creation of a watch.
//
// A renewal or a watch that is held delays what follows on its stream, and one that is refused or
// loses its response ends the stream. Hooks for them run on a goroutine of the client.
//
// The client is of the kind that [clientkind] selects, so calls may share a request in spite of the interceptors.
func Intercept() (*Faults, []grpc.DialOption) {
	f := &Faults{}
	return f, clientkind.DialOptions(grpc.WithChainUnaryInterceptor(f.invoke), grpc.WithChainStreamInterceptor(f.newStream))
}

var unaryKinds = map[string]Kind{
	"/etcdserverpb.KV/Range":              Get,
	"/etcdserverpb.KV/Put":                Put,
	"/etcdserverpb.KV/DeleteRange":        Txn,
	"/etcdserverpb.KV/Txn":                Txn,
	"/etcdserverpb.Lease/LeaseGrant":      Grant,
	"/etcdserverpb.Lease/LeaseRevoke":     Revoke,
	"/etcdserverpb.Lease/LeaseTimeToLive": TimeToLive,
}

func (f *Faults) invoke(
	ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	var rules []*rule
	if kind, ok := unaryKinds[method]; ok {
		rules = f.begin(kind, opsOf(req)...)
	}
	if err := runBefore(ctx, rules); err != nil {
		return asStatus(err)
	}
	err := next(ctx, method, req, resp, cc, opts...)
	if lost := runAfter(ctx, rules, rpctypes.Error(err)); lost != nil {
		resp.(interface{ Reset() }).Reset() // a retry uses it again
		return asStatus(lost)
	}
	return err
}

// opsOf returns the operations of a request, with what [pinned] asks about.
func opsOf(req any) (ops []clientv3.Op) {
	switch req := req.(type) {
	case *pb.RangeRequest:
		op := clientv3.OpGet("", clientv3.WithRev(req.GetRevision()))
		if req.GetSerializable() {
			clientv3.WithSerializable()(&op)
		}
		ops = append(ops, op)
	case *pb.TxnRequest:
		for _, op := range slices.Concat(req.Success, req.Failure) {
			ops = append(ops, opsOf(op.GetRequestRange())...) // a write looks like a read that is not serializable
		}
	}
	return ops
}

// asStatus returns err as gRPC would report it.
func asStatus(err error) error {
	if etcd, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		return status.Error(etcd.Code(), etcd.Error())
	}
	if _, ok := status.FromError(err); ok {
		return err
	}
	return status.FromContextError(err).Err()
}

func (f *Faults) newStream(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, next grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if method == "/etcdserverpb.Lease/LeaseKeepAlive" {
		if err := runBefore(ctx, f.begin(KeepAlive)); err != nil {
			return nil, asStatus(err)
		}
	}
	ctx, end := context.WithCancelCause(ctx)
	inner, err := next(ctx, desc, cc, method, opts...)
	if err != nil {
		end(nil)
		return nil, err
	}
	return &stream{ClientStream: inner, f: f, ctx: ctx, end: end, breaking: make(map[int64]*rule)}, nil
}

// stream is a gRPC stream under faults. A server responds to its renewals and creations in order.
type stream struct {
	grpc.ClientStream

	f        *Faults
	ctx      context.Context
	end      context.CancelCauseFunc
	breaking map[int64]*rule // by the ID of the watch; only RecvMsg uses it

	sending sync.Mutex // gRPC allows one sender at a time

	mu       sync.Mutex // guards inFlight
	inFlight [][]*rule  // of the requests without a response
}

// streamFault is the cause of a stream that a fault has ended.
type streamFault struct{ error }

// SendMsg implements [grpc.ClientStream].
func (s *stream) SendMsg(msg any) error {
	kind := KeepAliveOnce
	if _, renewal := msg.(*pb.LeaseKeepAliveRequest); !renewal {
		if req, _ := msg.(*pb.WatchRequest); req.GetCreateRequest() == nil {
			return s.send(msg)
		}
		kind = Watch
	}
	rules := s.f.begin(kind)
	if err := runBefore(s.ctx, rules); err != nil {
		s.end(streamFault{err})
		return nil // as in gRPC, the receiver gets the error
	}
	s.mu.Lock()
	s.inFlight = append(s.inFlight, rules)
	s.mu.Unlock()
	return s.send(msg)
}

func (s *stream) send(msg any) error {
	s.sending.Lock()
	defer s.sending.Unlock()
	return s.ClientStream.SendMsg(msg)
}

// CloseSend implements [grpc.ClientStream].
func (s *stream) CloseSend() error {
	s.sending.Lock()
	defer s.sending.Unlock()
	return s.ClientStream.CloseSend()
}

// RecvMsg implements [grpc.ClientStream].
func (s *stream) RecvMsg(msg any) error {
	err := s.receive(msg)
	if err == nil {
		return nil
	}
	s.end(nil)
	if fault, ok := errors.AsType[streamFault](context.Cause(s.ctx)); ok {
		err = asStatus(fault.error)
	}
	return err
}

func (s *stream) receive(msg any) error {
	if err := s.ClientStream.RecvMsg(msg); err != nil {
		return err
	}
	switch resp := msg.(type) {
	case *pb.LeaseKeepAliveResponse:
		return asStatus(runAfter(s.ctx, s.responded(), nil))
	case *pb.WatchResponse:
		if resp.Created {
			return s.created(resp)
		}
		r := s.breaking[resp.WatchId]
		if r == nil || !r.gate.isOpen() {
			return nil
		}
		if !resp.Canceled { // sent before the server got the cancellation
			resp.Reset()
			return s.receive(resp)
		}
		explain(resp, r.reason)
	}
	return nil
}

// responded returns the rules of the oldest request in flight.
func (s *stream) responded() []*rule {
	s.mu.Lock()
	defer s.mu.Unlock()
	rules := s.inFlight[0]
	s.inFlight = s.inFlight[1:]
	return rules
}

// created has the server cancel a watch when it is to break. One that is broken from the start
// looks refused.
func (s *stream) created(resp *pb.WatchResponse) error {
	rules, id := s.responded(), resp.WatchId
	for _, r := range rules {
		if !r.breaks {
			continue
		}
		if r.gate.isOpen() {
			resp.Canceled, resp.WatchId = true, -1
			explain(resp, r.reason)
		}
		s.breaking[id] = r
		r.gate.reach()
		go func() {
			if r.gate.wait(s.ctx) == nil {
				cancel := &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}
				_ = s.send(&pb.WatchRequest{RequestUnion: cancel}) // fails if the stream has ended
			}
		}()
	}
	return asStatus(runAfter(s.ctx, rules, nil))
}

// explain adds the reason, which may be nil, to the response that cancels a watch.
func explain(resp *pb.WatchResponse, reason error) {
	if errors.Is(rpctypes.Error(reason), rpctypes.ErrCompacted) {
		resp.CompactRevision = 1
	}
	if reason != nil {
		resp.CancelReason = rpctypes.ErrorDesc(reason)
	}
}
