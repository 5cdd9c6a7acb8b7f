package borrowed

import (
	"context"
	"errors"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/failover"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// A login outlives its caller, and two later callers get its response.
func playSharedLogin(t *testing.T, p *process) {
	client := dialWithFailover(t, p, grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		p.bubble.Sleep(20 * time.Millisecond)
		return invoke(ctx, method, req, resp, cc, opts...)
	}))
	require.NoError(t, etcdtest.EnableAuth(t.Context(), client, "secret", nil))
	defer p.bubble.Server().Etcd().AuthStore().AuthDisable()

	impatient, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	_, err := client.Authenticate(impatient, p.lend("root"), p.lend("secret"))
	require.ErrorIs(t, err, context.DeadlineExceeded)
	p.reuse()

	began := time.Now()
	var first *clientv3.AuthenticateResponse
	login := etcdtest.Go(func() (err error) {
		first, err = client.Authenticate(t.Context(), "root", "secret")
		return err
	})
	second, err := client.Authenticate(t.Context(), "root", "secret")
	require.NoError(t, errors.Join(err, login.Wait(t)))
	require.Less(t, time.Since(began), 20*time.Millisecond, "the first login has served them")

	overwriteResponse(first.Header)
	require.NotEqual(t, first.Header.Revision, second.Header.Revision)
}

// dialWithFailover returns a client with a real connection, which the failover options need.
func dialWithFailover(t *testing.T, p *process, inner grpc.DialOption) *clientv3.Client {
	listener, server := bufconn.Listen(1<<16), grpc.NewServer()
	pb.RegisterAuthServer(server, v3rpc.NewAuthServer(p.bubble.Server().Etcd()))
	pb.RegisterKVServer(server, v3rpc.NewKVServer(p.bubble.Server().Etcd()))
	go server.Serve(listener)
	t.Cleanup(server.Stop)

	clear(failover.DialOptions())
	config := etcdtest.ClientConfig("member:2379")
	config.DialTimeout = 0
	own := []grpc.DialOption{
		inner, grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }),
	}
	config.DialOptions = slices.Concat(config.DialOptions, failover.DialOptions(), concurrency.Passive(own...))
	clear(own)
	client, err := clientv3.New(config)
	require.NoError(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}
