package twins

import (
	"context"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// A meter counts what the clients of one program send, including what is refused.
type meter struct {
	requests, streams, logins atomic.Int64

	paused atomic.Bool // while etcd is down, because what is sent then is no load on it
}

func (m *meter) count(counter *atomic.Int64) {
	if !m.paused.Load() {
		counter.Add(1)
	}
}

// A gateway is the interceptors of one client. It counts requests, and refuses those whose permit has expired.
// It also adds the token of the latest login, because concurrencytest never calls per-RPC credentials.
type gateway struct {
	kind  kind
	meter *meter
	token atomic.Value // a string
}

func (g *gateway) dialOptions() []grpc.DialOption {
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(g.unary), grpc.WithChainStreamInterceptor(g.stream)}
}

func (g *gateway) unary(
	ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	login, isLogin := reply.(*pb.AuthenticateResponse)
	if isLogin {
		g.meter.count(&g.meter.logins)
	} else {
		g.meter.count(&g.meter.requests)
	}

	ctx, err := g.admit(ctx, method)
	if err != nil {
		return err
	}
	err = invoke(ctx, method, req, reply, cc, opts...)
	if isLogin && err == nil {
		g.token.Store(login.Token)
	}
	return err
}

func (g *gateway) stream(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	g.meter.count(&g.meter.streams)
	ctx, err := g.admit(ctx, method)
	if err != nil {
		return nil, err
	}
	stream, err := open(ctx, desc, cc, method, opts...)
	if err != nil {
		return nil, err
	}
	return meteredStream{stream, g.meter}, nil
}

// admit returns the context with which a request goes on, or refuses it.
func (g *gateway) admit(ctx context.Context, method string) (context.Context, error) {
	if until, ok := g.kind.visiblePermit(ctx, method); ok && !time.Now().Before(until) {
		return nil, status.Error(codes.PermissionDenied, "the caller's permit has expired")
	}
	if token, ok := g.token.Load().(string); ok {
		ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token)
	}
	return ctx, nil
}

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
