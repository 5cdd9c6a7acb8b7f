package fault

import (
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Renewals counts the keep-alive streams of an embedded server and can refuse renewals. The zero value refuses
// none. Its methods may be called from any goroutine.
type Renewals struct {
	mu      sync.Mutex // guards the fields below
	streams int
	refusal error
}

// Option returns the interceptor, for GRPCAdditionalServerOptions of the server's configuration.
func (r *Renewals) Option() grpc.ServerOption {
	return grpc.ChainStreamInterceptor(func(
		srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler,
	) error {
		if info.FullMethod != "/etcdserverpb.Lease/LeaseKeepAlive" {
			return handler(srv, stream)
		}
		if err := r.begin(); err != nil {
			return err
		}
		return handler(srv, &renewing{stream, r})
	})
}

// begin counts a stream.
func (r *Renewals) begin() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.streams++
	return r.refusal
}

func (r *Renewals) refused() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.refusal
}

// Refuse makes the server end every stream with the code when it is opened or when a renewal arrives on it.
// [codes.OK] ends the refusal.
func (r *Renewals) Refuse(code codes.Code) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.refusal = status.Error(code, "renewals are refused")
}

// Streams returns how many streams were opened, including refused ones.
func (r *Renewals) Streams() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.streams
}

// renewing is a stream that ends when renewals are refused.
type renewing struct {
	grpc.ServerStream
	renewals *Renewals
}

// RecvMsg implements [grpc.ServerStream].
func (s *renewing) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return s.renewals.refused()
}
