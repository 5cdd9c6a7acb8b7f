package gateway

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestEndsTheQuietStreamsOfADeadMember(t *testing.T) {
	etcd := etcdtest.New(t)
	g := New(etcd.Endpoints()...)
	defer g.Close()
	client := etcdtest.Dial(t, g.Endpoint())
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
