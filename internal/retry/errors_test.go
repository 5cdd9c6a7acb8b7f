package retry

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency/internal/rawclient"
)

func TestTransient_StatusOfAGateway(t *testing.T) {
	var respondWith atomic.Int64
	gateway := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "a page", int(respondWith.Load()))
	}))
	gateway.Config.Protocols = new(http.Protocols)
	gateway.Config.Protocols.SetUnencryptedHTTP2(true)
	gateway.Start()
	defer gateway.Close()
	conn, err := grpc.NewClient(gateway.Listener.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	defer conn.Close()

	for httpStatus, transient := range map[int]bool{
		200: true, 302: true, 400: true, 404: true, 421: true, 429: true, 500: true, 502: true, 503: true,
		401: false, 403: false, 413: false, 431: false,
	} {
		respondWith.Store(int64(httpStatus))
		_, err := pb.NewKVClient(conn).Range(t.Context(), &pb.RangeRequest{})
		require.Equal(t, httpStatus, rawclient.HTTPStatus(err), err)
		require.Equal(t, transient, Transient(err), err)
		require.False(t, Answered(err), "the gateway may have passed the request on")
	}
	require.False(t, Transient(status.Error(codes.Unimplemented, "unknown service etcdserverpb.KV")))
}
