package member

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency/internal/contexts"
)

// DialOptions installs the balancer. gRPC has no public way to join options into one.
func DialOptions() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithDisableServiceConfig(), // that of etcd's resolver, which asks for round_robin
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"` + name + `": {}}]}`),
		grpc.WithChainUnaryInterceptor(unary),
		grpc.WithChainStreamInterceptor(stream),
	}
}

// breakKey is the key of the function that breaks off a request or a stream.
type breakKey struct{}

// errLeft looks like a lost connection, after which this package and etcd's client send again.
var errLeft = status.Error(codes.Unavailable, "concurrency: the member does not answer in time")

func breakable(ctx context.Context) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	return context.WithValue(ctx, breakKey{}, cancel), cancel
}

func explain(ctx context.Context, err error) error {
	if err != nil && context.Cause(ctx) == errLeft {
		return errLeft
	}
	return err
}

// unary never breaks off the program's writes, which may still succeed.
func unary(ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, send grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	if method != rangeMethod && !contexts.IsRepeatable(ctx) {
		return send(ctx, method, req, resp, cc, opts...)
	}
	ctx, cancel := breakable(ctx)
	defer cancel(nil)
	return explain(ctx, send(ctx, method, req, resp, cc, opts...))
}

func stream(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	if method != "/etcdserverpb.Watch/Watch" && method != "/etcdserverpb.Lease/LeaseKeepAlive" {
		return open(ctx, desc, cc, method, opts...)
	}
	ctx, cancel := breakable(ctx)
	s, err := open(ctx, desc, cc, method, opts...)
	if err != nil {
		cancel(nil)
		return nil, explain(ctx, err)
	}
	return breakableStream{s, ctx, cancel}, nil
}

type breakableStream struct {
	grpc.ClientStream
	ctx    context.Context
	cancel context.CancelCauseFunc
}

func (s breakableStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if err != nil {
		s.cancel(nil)
	}
	return explain(s.ctx, err)
}
