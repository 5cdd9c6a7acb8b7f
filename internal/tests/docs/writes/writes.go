// Package writes injects faults into the writes that a recipe or an example makes to its own keys. The requests of
// its locks and sessions pass, as they do when a client has moved away from the member that has its write.
package writes

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

// Faults applies to the requests that write a key with a certain prefix.
type Faults struct {
	prefix string

	mu       sync.Mutex
	count    int
	refusing bool
	delaying bool
	timeout  time.Duration
	late     request
}

// A request is carried out by calling it.
type request func(context.Context) (resp any, err error)

// Below returns the faults for the keys with the prefix. None is set yet.
func Below(prefix string) *Faults { return &Faults{prefix: prefix} }

// Refuse fails all further writes with a permanent error, [rpctypes.ErrPermissionDenied].
func (f *Faults) Refuse() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.refusing = true
}

// DelayNext keeps the next write for [Faults.Deliver]. Its caller waits until its context ends, or gets
// [rpctypes.ErrTimeout] after the timeout.
func (f *Faults) DelayNext(timeout time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.delaying, f.timeout = true, timeout
}

// Deliver passes the delayed write to the server, and reports whether the server has applied it.
func (f *Faults) Deliver(t *testing.T) (applied bool) {
	t.Helper()
	f.mu.Lock()
	late := f.late
	f.late = nil
	f.mu.Unlock()
	require.NotNil(t, late, "no write was delayed")
	resp, err := late(t.Context())
	require.NoError(t, err)
	txn, conditional := resp.(*pb.TxnResponse)
	return !conditional || txn.Succeeded
}

// Count returns how many writes were attempted.
func (f *Faults) Count() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.count
}

// DialOption puts the faults into a client.
func (f *Faults) DialOption() grpc.DialOption {
	return grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		send := func(ctx context.Context) (any, error) { return resp, next(ctx, method, req, resp, cc, opts...) }
		_, err := f.intercept(ctx, req, send)
		return err
	})
}

// ServerOption puts the faults into a server, for programs that run in another process.
func (f *Faults) ServerOption() grpc.ServerOption {
	return grpc.ChainUnaryInterceptor(func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
		return f.intercept(ctx, req, func(ctx context.Context) (any, error) { return next(ctx, req) })
	})
}

func (f *Faults) intercept(ctx context.Context, req any, send request) (any, error) {
	if !f.matches(req) {
		return send(ctx)
	}
	f.mu.Lock()
	f.count++
	refusing, delaying, timeout := f.refusing, f.delaying, f.timeout
	if delaying {
		f.delaying, f.late = false, send
	}
	f.mu.Unlock()
	switch {
	case delaying:
		select {
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		case <-time.After(timeout):
			return nil, rpctypes.ErrGRPCTimeout
		}
	case refusing:
		return nil, rpctypes.ErrGRPCPermissionDenied
	}
	return send(ctx)
}

func (f *Faults) matches(req any) bool {
	switch req := req.(type) {
	case *pb.PutRequest:
		return req != nil && strings.HasPrefix(string(req.Key), f.prefix)
	case *pb.DeleteRangeRequest:
		return req != nil && strings.HasPrefix(string(req.Key), f.prefix)
	case *pb.TxnRequest:
		return slices.ContainsFunc(req.GetSuccess(), func(op *pb.RequestOp) bool {
			return f.matches(op.GetRequestPut()) || f.matches(op.GetRequestDeleteRange()) || f.matches(op.GetRequestTxn())
		})
	}
	return false
}
