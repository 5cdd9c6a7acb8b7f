package retry

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency/internal/etcdtest/gateway"
	"example.com/etcd/concurrency/internal/rawclient"
)

func TestTransient_StatusOfAGateway(t *testing.T) {
	for httpStatus, transient := range map[int]bool{
		200: true, 302: true, 400: true, 404: true, 421: true, 429: true, 500: true, 502: true, 503: true,
		401: false, 403: false, 413: false, 431: false,
	} {
		err := gateway.ErrorFrom(t, func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "a page", httpStatus) })
		require.Equal(t, httpStatus, rawclient.HTTPStatus(err), err)
		require.Equal(t, transient, Transient(err), err)
		require.False(t, Answered(err), "the gateway may have passed the request on")
	}
	require.False(t, Transient(status.Error(codes.Unimplemented, "unknown service etcdserverpb.KV")))
}
