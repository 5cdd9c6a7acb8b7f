package api_test

import (
	"context"
	"errors"
	"net"
	"sync"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// traffic is what a client has asked of the server.
type traffic struct {
	requests int // unary requests other than logins, and renewals
	watches  int // that were created
	events   int // that watches have delivered
	streams  int
	logins   int
}

// costMeter counts the traffic of a client in virtual time, below the retries of etcd's client.
type costMeter struct {
	network *virtual.Network
	logs    *observer.ObservedLogs

	mu      sync.Mutex // guards the fields below
	traffic traffic
	token   string
}

// meteredClient returns a client and its meter. With a password, it logs in as root.
func meteredClient(b *virtual.Bubble, name, password string, before ...grpc.UnaryClientInterceptor) (*clientv3.Client, *costMeter) {
	_, network := b.Client(name)
	core, logs := observer.New(zap.InfoLevel)
	m := &costMeter{network: network, logs: logs}
	c, err := clientv3.New(clientv3.Config{
		Endpoints: []string{"virtual"}, Username: "root", Password: password, Logger: zap.New(core),
		DialOptions: clientkind.DialOptions(
			grpc.WithChainUnaryInterceptor(append(before, m.invoke)...), grpc.WithChainStreamInterceptor(m.newStream),
			grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
				return nil, errors.New("the virtual network has no connections")
			}),
		),
	})
	require.NoError(b.T(), err)
	b.T().Cleanup(func() { c.Close() })
	return c, m
}

// take returns the traffic since the last call.
func (m *costMeter) take() traffic {
	m.mu.Lock()
	defer m.mu.Unlock()
	t := m.traffic
	m.traffic = traffic{}
	return t
}

func (m *costMeter) add(counter *int, n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	*counter += n
}

// withToken adds the auth token to a request, which gRPC's transport does on a real connection.
func (m *costMeter) withToken(ctx context.Context) context.Context {
	m.mu.Lock()
	defer m.mu.Unlock()
	return metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, m.token)
}

func (m *costMeter) invoke(
	ctx context.Context, method string, req, resp any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	login, ok := resp.(*etcdserverpb.AuthenticateResponse)
	if !ok {
		m.add(&m.traffic.requests, 1)
		return m.network.Invoke(m.withToken(ctx), method, req, resp, opts...)
	}
	err := m.network.Invoke(ctx, method, req, resp, opts...)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.traffic.logins++
	if err == nil {
		m.token = login.Token
	}
	return err
}

func (m *costMeter) newStream(
	ctx context.Context, desc *grpc.StreamDesc, _ *grpc.ClientConn, method string, _ grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	m.add(&m.traffic.streams, 1)
	stream, err := m.network.NewStream(m.withToken(ctx), desc, method, opts...)
	return meteredStream{stream, m}, err
}

type meteredStream struct {
	grpc.ClientStream
	*costMeter
}

func (s meteredStream) SendMsg(msg any) error {
	switch req := msg.(type) {
	case *etcdserverpb.LeaseKeepAliveRequest:
		s.add(&s.traffic.requests, 1)
	case *etcdserverpb.WatchRequest:
		if req.GetCreateRequest() != nil {
			s.add(&s.traffic.watches, 1)
		}
	}
	return s.ClientStream.SendMsg(msg)
}

func (s meteredStream) RecvMsg(msg any) error {
	err := s.ClientStream.RecvMsg(msg)
	if resp, ok := msg.(*etcdserverpb.WatchResponse); ok && err == nil {
		s.add(&s.traffic.events, len(resp.Events))
	}
	return err
}
