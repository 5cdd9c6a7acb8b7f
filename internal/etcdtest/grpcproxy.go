package etcdtest

import (
	"context"
	"net"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/proxy/grpcproxy"
	"go.etcd.io/etcd/server/v3/proxy/grpcproxy/adapter"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// GRPCProxy starts etcd's own gRPC proxy before the endpoints, until the test ends, and
// returns the URL at which clients reach it.
func GRPCProxy(tb testing.TB, endpoints ...string) string {
	tb.Helper()
	client, err := NewClient(endpoints...)
	if err != nil {
		tb.Fatal(err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	kv, kvDone := grpcproxy.NewKvProxy(client)
	watch, watchDone := grpcproxy.NewWatchProxy(ctx, zap.NewNop(), client)
	lease, leaseDone := grpcproxy.NewLeaseProxy(ctx, client)
	s := grpc.NewServer()
	pb.RegisterKVServer(s, kv)
	pb.RegisterWatchServer(s, watch)
	pb.RegisterLeaseServer(s, lease)
	served := Go(func() error { return s.Serve(listener) })
	tb.Cleanup(func() {
		s.Stop()
		<-served.Done()
		cancel()
		client.Close()
		<-watchDone
		<-leaseDone
		<-kvDone
	})
	return "http://" + listener.Addr().String()
}

// ProxiedRenewals returns the dial option of a client whose renewals go to the lease service of
// etcd's gRPC proxy, which reaches the server through backend. It works in virtual time.
func ProxiedRenewals(tb testing.TB, backend *clientv3.Client) grpc.DialOption {
	life := tb.Context()
	proxy, done := grpcproxy.NewLeaseProxy(life, backend)
	tb.Cleanup(func() {
		backend.Close()
		<-done
	})
	return grpc.WithChainStreamInterceptor(func(
		ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, next grpc.Streamer, opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		if method != "/etcdserverpb.Lease/LeaseKeepAlive" {
			return next(ctx, desc, cc, method, opts...)
		}
		ctx, cancel := context.WithCancel(ctx)
		context.AfterFunc(life, cancel)
		stream, err := adapter.LeaseServerToLeaseClient(proxy).LeaseKeepAlive(ctx)
		if err != nil {
			return nil, err
		}
		s := &proxiedStream{ClientStream: stream, responses: make(chan *pb.LeaseKeepAliveResponse, 1024)}
		go s.receive(stream)
		return s, nil
	})
}

// proxiedStream buffers and copies responses as gRPC does. The stream of the adapter does neither.
type proxiedStream struct {
	grpc.ClientStream
	responses chan *pb.LeaseKeepAliveResponse
	err       error // set before responses is closed
}

func (s *proxiedStream) receive(from pb.Lease_LeaseKeepAliveClient) {
	defer close(s.responses)
	for {
		var resp *pb.LeaseKeepAliveResponse
		if resp, s.err = from.Recv(); s.err != nil {
			return
		}
		s.responses <- resp
	}
}

// RecvMsg implements [grpc.ClientStream].
func (s *proxiedStream) RecvMsg(msg any) error {
	resp, ok := <-s.responses
	if !ok {
		return s.err
	}
	into := msg.(*pb.LeaseKeepAliveResponse)
	into.Header, into.ID, into.TTL = resp.Header, resp.ID, resp.TTL
	return nil
}
