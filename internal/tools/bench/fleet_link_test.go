package bench

import (
	"context"
	"net"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/rawclient"
)

// A link is a client's connection to etcd. It counts and disconnects on the client's side, because
// the time of a proxy in the [Host] would count as etcd's.
type link struct {
	requests atomic.Int64  // in flight
	watches  atomic.Int64  // that etcd has created since the last disconnect
	events   *atomic.Int64 // received

	mu    sync.Mutex
	conns []net.Conn
}

func (l *link) dialOptions() []grpc.DialOption {
	return rawclient.Own(
		grpc.WithContextDialer(l.dial),
		grpc.WithChainUnaryInterceptor(l.request),
		grpc.WithChainStreamInterceptor(l.stream),
	)
}

func (l *link) dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.conns = append(l.conns, conn)
	return conn, nil
}

func (l *link) disconnect() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.watches.Store(0)
	for _, conn := range l.conns {
		conn.Close()
	}
	l.conns = nil
}

func (l *link) request(ctx context.Context, method string, req, resp any, cc *grpc.ClientConn,
	invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	l.requests.Add(1)
	defer l.requests.Add(-1)
	return invoke(ctx, method, req, resp, cc, opts...)
}

func (l *link) stream(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string,
	open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	s, err := open(ctx, desc, cc, method, opts...)
	if err != nil {
		return nil, err
	}
	return countingStream{s, l}, nil
}

type countingStream struct {
	grpc.ClientStream
	link *link
}

func (s countingStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if resp, ok := m.(*pb.WatchResponse); ok && err == nil {
		s.link.events.Add(int64(len(resp.Events)))
		if resp.Created && !resp.Canceled {
			s.link.watches.Add(1)
		}
	}
	return err
}
