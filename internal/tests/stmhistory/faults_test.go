package stmhistory

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// disturb does one thing that transactions have to cope with.
func (w *world) disturb(r *rand.Rand, network *virtual.Network) {
	ctx := w.T().Context()
	var err error
	switch r.IntN(7) {
	case 0:
		network.Cut()
	case 1:
		network.Stall(50 * time.Millisecond)
	case 2:
		w.put(w.key(r)) // so that there is a revision to compact
		_, err = w.admin.Compact(ctx, w.revision())
	case 3:
		w.put(guardKey)
	case 4:
		_, err = w.admin.Revoke(ctx, w.replaceLease())
	default:
		_, err = w.admin.Delete(ctx, guardKey)
	}
	require.NoError(w.T(), err)
}

func (w *world) replaceLease() (former clientv3.LeaseID) {
	resp, err := w.admin.Grant(w.T().Context(), 1000)
	require.NoError(w.T(), err)
	return clientv3.LeaseID(w.lease.Swap(int64(resp.ID)))
}

// lag is a [grpc.UnaryClientInterceptor]. It answers a read from the past if that allows it, as a member that lags does.
func (w *world) lag(
	ctx context.Context, method string, req, resp any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	read, _ := req.(*pb.RangeRequest)
	if !read.GetSerializable() || read.Revision != 0 {
		return invoke(ctx, method, req, resp, conn, opts...)
	}

	read.Revision = max(w.revision()-3, w.Server().Etcd().KV().FirstRev(), 1)
	err := invoke(ctx, method, req, resp, conn, opts...)
	if err == nil {
		resp.(*pb.RangeResponse).Header.Revision = read.Revision
	}
	return err
}

// loseEvents is a [grpc.StreamClientInterceptor].
func loseEvents(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	stream, err := open(ctx, desc, conn, method, opts...)
	return lossyStream{stream}, err
}

// A lossyStream loses the events of every third revision.
type lossyStream struct{ grpc.ClientStream }

func (s lossyStream) RecvMsg(msg any) error {
	for {
		err := s.ClientStream.RecvMsg(msg)
		resp, _ := msg.(*pb.WatchResponse)
		if err != nil || len(resp.GetEvents()) == 0 || resp.Events[0].Kv.ModRevision%3 != 0 {
			return err
		}
		resp.Reset()
	}
}
