package rawclient

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	v3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// Closed relies on two private fields: ctx of gRPC's ClientConn, which Close cancels, and cfg of etcd's client. If either
// is renamed, a client counts as closed as soon as its Config.Context ends.
func TestClient_IsClosedOnlyByClose(t *testing.T) {
	ctx, signal := context.WithCancel(t.Context())
	defer signal()
	client, err := v3.New(v3.Config{Endpoints: []string{serve(t, nil)}, Logger: zap.NewNop(), Context: ctx})
	require.NoError(t, err)
	c := New(client)
	signal()
	require.Error(t, c.DefaultCtx().Err())
	require.False(t, c.Closed())
	require.NoError(t, client.Close())
	require.True(t, c.Closed())
}

// ConnClosed relies on gRPC's text "the client connection is closing". If gRPC rewords it, requests on a closed connection
// are retried until their context ends.
func TestClient_ConnClosed(t *testing.T) {
	owner, _ := leaderless(t)
	borrower := v3.NewCtxClient(t.Context())
	borrower.Lease = owner.Lease
	c := New(borrower)
	require.False(t, c.ConnClosed(errConnClosing), "the connection is open, so the error is a proxy's")
	require.NoError(t, owner.Close())
	_, err := c.LeaseService().LeaseGrant(t.Context(), &pb.LeaseGrantRequest{}, noRetriesOption())
	require.True(t, c.ConnClosed(err), err)
}
