package rawclient

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	v3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// WithoutResend relies on two things: gRPC fills in the Peer of a request before it calls OnFinish, as 1.79.3 does and 1.76
// doesn't, and etcd's client sends nothing again once the context has ended. If either changes, a commit that a proxy times
// out may be applied twice.
func TestWithoutResend(t *testing.T) {
	for _, code := range []codes.Code{codes.Canceled, codes.DeadlineExceeded} {
		var requests atomic.Int64
		endpoint := serve(t, func(stream grpc.ServerStream) error {
			if err := stream.RecvMsg(new(pb.TxnRequest)); err != nil {
				return err
			}
			if requests.Add(1) <= 2 {
				return status.Error(code, "from a proxy")
			}
			return stream.SendMsg(new(pb.TxnResponse))
		})
		client, err := v3.New(v3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
		require.NoError(t, err)
		defer client.Close()
		kv, put := New(client).KV(), v3.OpPut("key", "value")

		_, err = kv.Txn(WithoutResend(t.Context())).Then(put).Commit()
		require.ErrorIs(t, err, status.Error(code, "from a proxy"))
		require.EqualValues(t, 1, requests.Load())

		_, err = kv.Txn(t.Context()).Then(put).Commit()
		require.NoError(t, err, "the client no longer resends after %v, so WithoutResend can go", code)
		require.EqualValues(t, 3, requests.Load())
	}
}

func TestWithoutResend_RequestThatWasNotSent(t *testing.T) {
	endpoint := serve(t, func(stream grpc.ServerStream) error {
		if err := stream.RecvMsg(new(pb.TxnRequest)); err != nil {
			return err
		}
		return stream.SendMsg(new(pb.TxnResponse))
	})

	// There is no connection until the first attempt has timed out.
	timedOut := make(chan struct{})
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		select {
		case <-timedOut:
		case <-ctx.Done():
		}
		return new(net.Dialer).DialContext(ctx, "tcp", endpoint)
	}
	var attempts atomic.Int64
	limitFirst := func(
		ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		if attempts.Add(1) == 1 {
			defer close(timedOut)
			limited, cancel := context.WithTimeout(ctx, 10*time.Millisecond)
			defer cancel()
			ctx = limited
		}
		return invoke(ctx, method, req, reply, cc, opts...)
	}
	client, err := v3.New(v3.Config{
		Endpoints: []string{endpoint}, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial), grpc.WithChainUnaryInterceptor(limitFirst)},
	})
	require.NoError(t, err)
	defer client.Close()

	_, err = New(client).KV().Txn(WithoutResend(t.Context())).Then(v3.OpPut("key", "value")).Commit()
	require.NoError(t, err)
	require.EqualValues(t, 2, attempts.Load())
}
