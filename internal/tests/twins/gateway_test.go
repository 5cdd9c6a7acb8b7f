package twins

import (
	"context"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// A gateway is the interceptors of one client. It counts requests, refuses those whose permit has expired, and plays an
// incident. It also adds the client's auth token, because concurrencytest never calls per-RPC credentials.
type gateway struct {
	kind     kind
	meter    *meter
	incident incident // the zero value never begins

	// The latest login can't stand in for these, because the client keeps its token when a stream logs in for itself.
	credentials atomic.Pointer[credentials.PerRPCCredentials] // nil without a password
}

func (g *gateway) dialOptions() []grpc.DialOption {
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(g.unary), grpc.WithChainStreamInterceptor(g.stream)}
}

func (g *gateway) unary(
	ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	if method == pb.Auth_Authenticate_FullMethodName {
		g.meter.count(&g.meter.logins)
	} else {
		g.meter.count(&g.meter.requests)
	}

	ctx, err := g.admit(ctx, method)
	if err != nil {
		return err
	}
	if g.incident.ongoing() {
		if g.hits(ctx, method) {
			time.Sleep(nearby) // in virtual time
			return g.incident.refusal
		}
		read, _ := req.(*pb.RangeRequest)
		if err := g.incident.holdUp(ctx, read); err != nil {
			return err
		}
	}
	return invoke(ctx, method, req, reply, cc, opts...)
}

func (g *gateway) stream(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	g.meter.count(&g.meter.streams)
	ctx, err := g.admit(ctx, method)
	if err != nil {
		return nil, err
	}
	hit := g.hits(ctx, method)
	if hit && g.incident.ongoing() {
		return meteredStream{refusedStream{ctx, g.incident.refusal}, g.meter}, nil
	}

	ctx, end := context.WithCancelCause(ctx)
	stream, err := open(ctx, desc, cc, method, opts...)
	if err != nil {
		end(nil)
		return nil, err
	}
	g.meter.countOpen(ctx)
	if hit {
		g.incident.breakAtStart(method, end)
	}
	return meteredStream{breakableStream{stream, ctx, end}, g.meter}, nil
}

// admit returns the context with which a request goes on, or refuses it.
func (g *gateway) admit(ctx context.Context, method string) (context.Context, error) {
	if until, ok := g.kind.visiblePermit(ctx, method); ok && !time.Now().Before(until) {
		return nil, status.Error(codes.PermissionDenied, "the caller's permit has expired")
	}
	c := g.credentials.Load()
	if c == nil {
		return ctx, nil
	}

	headers, err := (*c).GetRequestMetadata(ctx)
	for key, value := range headers {
		ctx = metadata.AppendToOutgoingContext(ctx, key, value)
	}
	return ctx, err
}

// hits reports whether a request or stream is one of those that the incident refuses while it lasts.
func (g *gateway) hits(ctx context.Context, method string) bool {
	switch f := g.incident.fault; {
	case f.leaderless:
		md, _ := metadata.FromOutgoingContext(ctx)
		return len(md[rpctypes.MetadataRequireLeaderKey]) > 0
	case f.perCaller && g.kind.seesCallers():
		_, hasPermit := g.kind.visiblePermit(ctx, method)
		return hasPermit
	default:
		return f.refusal != nil
	}
}
