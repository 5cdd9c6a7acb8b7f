//go:build check

package proxies

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/failover"
	"example.com/etcd/concurrency/internal/rawclient"
)

// connect adds the settings of the guide to config, and returns a client that stays ordinary despite the options.
func connect(t *testing.T, config clientv3.Config, opts ...grpc.DialOption) *clientv3.Client {
	t.Helper()
	config.DialTimeout = 5 * time.Second
	config.DialKeepAliveTime = 10 * time.Second
	config.DialKeepAliveTimeout = 5 * time.Second
	config.DialOptions = append(failover.DialOptions(), rawclient.Own(opts...)...)
	client, err := clientv3.New(config)
	require.NoError(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

// openSession opens a session with the page's TTL and the guide's margin.
func openSession(t *testing.T, client *clientv3.Client) *concurrency.Session {
	t.Helper()
	session, err := concurrency.NewSession(client, concurrency.WithTTL(documentedTTL(t)), concurrency.WithSafetyMargin(5*time.Second))
	require.NoError(t, err)
	return session
}

// recordRenewer makes a client store the ID of the member that has answered its latest renewal.
func recordRenewer(renewer *atomic.Uint64) grpc.DialOption {
	return grpc.WithChainStreamInterceptor(func(
		ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, next grpc.Streamer, opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		stream, err := next(ctx, desc, cc, method, opts...)
		if err != nil {
			return nil, err
		}
		return recordingStream{stream, renewer}, nil
	})
}

type recordingStream struct {
	grpc.ClientStream
	renewer *atomic.Uint64
}

func (s recordingStream) RecvMsg(msg any) error {
	if err := s.ClientStream.RecvMsg(msg); err != nil {
		return err
	}
	if resp, ok := msg.(*pb.LeaseKeepAliveResponse); ok {
		s.renewer.Store(resp.Header.MemberId)
	}
	return nil
}
