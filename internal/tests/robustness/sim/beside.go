package sim

import (
	"context"
	"fmt"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// ConnectBeside implements [workload.Host]. The calls of the client pass the network of the node instead of its own.
func (w *world) ConnectBeside(ctx context.Context, node string, opts ...grpc.DialOption) (*clientv3.Client, error) {
	open, shutDown := context.WithCancel(context.Background())
	d := detour{w.networks[node], open}
	opts = slices.Concat(opts, w.DialOptions(), []grpc.DialOption{
		grpc.WithChainUnaryInterceptor(d.invoke), grpc.WithChainStreamInterceptor(d.newStream),
	})
	client, _ := w.ClientWithContext(ctx, fmt.Sprint("process-", w.processes.Add(1)), opts...)
	conn := client.ActiveConnection()
	go func() {
		defer shutDown()
		for state := conn.GetState(); state != connectivity.Shutdown; state = conn.GetState() {
			conn.WaitForStateChange(context.Background(), state)
		}
	}()
	return client, nil
}

// detour sends the calls of a client through the network of another, which does not notice when the former is closed.
type detour struct {
	network *virtual.Network
	open    context.Context // ends a moment after the connection of the client was closed
}

// errClosing is how gRPC fails calls on a closed connection.
var errClosing = status.Error(codes.Canceled, "grpc: the client connection is closing")

// invoke is a [grpc.UnaryClientInterceptor].
func (d detour) invoke(
	ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, _ grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	if conn.GetState() == connectivity.Shutdown {
		return errClosing
	}
	ctx, stop := contexts.Join(ctx, d.open)
	defer stop()
	err := d.network.Invoke(ctx, method, req, reply, opts...)
	if err != nil && d.open.Err() != nil {
		return errClosing
	}
	return err
}

// newStream is a [grpc.StreamClientInterceptor].
func (d detour) newStream(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, _ grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if conn.GetState() == connectivity.Shutdown {
		return nil, errClosing
	}
	ctx, _ = contexts.Join(ctx, d.open) // which ends with the process at the latest
	return d.network.NewStream(ctx, desc, method, opts...)
}
