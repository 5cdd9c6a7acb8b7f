package twins

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// A meteredStream counts each new watch as a request. Renewals don't count.
type meteredStream struct {
	grpc.ClientStream
	meter *meter
}

func (s meteredStream) SendMsg(m any) error {
	if request, ok := m.(*pb.WatchRequest); ok && request.GetCreateRequest() != nil {
		s.meter.count(&s.meter.requests)
	}
	return s.ClientStream.SendMsg(m)
}

// A breakableStream has a context that is done once the stream has ended. If the gateway ends that context with a
// [breakage], the stream fails as if the server had ended it.
type breakableStream struct {
	grpc.ClientStream
	ctx context.Context
	end context.CancelCauseFunc
}

// A breakage has the status with which a stream fails.
type breakage struct{ error }

func (s breakableStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if err == nil {
		return nil
	}

	s.end(nil)
	if b, ok := errors.AsType[breakage](context.Cause(s.ctx)); ok {
		return b.error
	}
	return err
}

// A refusedStream seems to open, as with gRPC. The refusal comes in place of the first response, after a round trip of
// virtual time.
type refusedStream struct {
	ctx     context.Context
	refusal error
}

func (s refusedStream) Context() context.Context     { return s.ctx }
func (s refusedStream) Header() (metadata.MD, error) { return nil, nil }
func (s refusedStream) Trailer() metadata.MD         { return nil }
func (s refusedStream) SendMsg(any) error            { return nil }
func (s refusedStream) CloseSend() error             { return nil }

func (s refusedStream) RecvMsg(any) error {
	time.Sleep(nearby)
	return s.refusal
}
