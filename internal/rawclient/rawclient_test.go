package rawclient

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	v3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
)

// A program may replace client.KV and client.Lease, or only the gRPC clients behind them.
func TestWhatAProgramHasReplacedStaysInUse(t *testing.T) {
	client, err := v3.New(v3.Config{Endpoints: []string{"127.0.0.1:1"}}) // it never connects
	require.NoError(t, err)
	raw := New(client)
	kv, lease := client.KV, client.Lease
	defer func() {
		client.KV, client.Lease = kv, lease
		require.NoError(t, client.Close())
	}()
	require.NotSame(t, client.KV, raw.KV())
	require.NotSame(t, client.Lease, raw.Lease())

	client.Lease = namespace.NewLease(lease, "name/")
	require.NotNil(t, raw.LeaseService())
	client.Lease = namespace.NewLease(struct{ v3.Lease }{}, "name/")
	require.Nil(t, raw.LeaseService())

	client.KV = v3.NewKVFromKVClient(struct{ pb.KVClient }{}, client)
	require.Same(t, client.KV, raw.KV())
	client.Lease = v3.NewLeaseFromLeaseClient(struct{ pb.LeaseClient }{}, client, 0)
	require.Same(t, client.Lease, raw.Lease())
	client.KV, client.Lease = struct{ v3.KV }{}, struct{ v3.Lease }{}
	require.Equal(t, client.KV, raw.KV())
	require.Equal(t, client.Lease, raw.Lease())
}
