package gateway

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// ErrorFrom returns the error that gRPC's client gets if the handler responds in place of etcd.
func ErrorFrom(tb testing.TB, handler http.HandlerFunc) error {
	tb.Helper()
	server := httptest.NewUnstartedServer(handler)
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	defer server.Close()

	conn, err := grpc.NewClient(server.Listener.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(tb, err)
	defer conn.Close()

	_, err = pb.NewKVClient(conn).Range(tb.Context(), &pb.RangeRequest{})
	require.Error(tb, err)
	return err
}
