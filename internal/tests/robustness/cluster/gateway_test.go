//go:build check

package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestGatewayEndsTheQuietStreamsOfADeadMember(t *testing.T) {
	etcd := etcdtest.New(t)
	g := newGateway(etcd.Endpoints()[0])
	defer g.close()
	client := etcdtest.Dial(t, g.server.URL)
	defer client.Close()

	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	stream, err := pb.NewWatchClient(client.ActiveConnection()).Watch(ctx)
	require.NoError(t, err)
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("key")}}
	require.NoError(t, stream.Send(&pb.WatchRequest{RequestUnion: create}))
	_, err = stream.Recv()
	require.NoError(t, err)

	etcd.Stop(0)
	_, err = stream.Recv()
	require.Error(t, err)
	require.NoError(t, ctx.Err(), "the stream has stayed open")
}
