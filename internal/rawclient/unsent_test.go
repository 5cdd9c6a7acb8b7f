package rawclient

import (
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// RefusedToSend recognizes a request that gRPC has refused to send by the text of the error. If gRPC rewords that, the
// request is retried, or its outcome counts as unknown.
func TestRefusedToSend_InvalidRequest(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer(grpc.MaxHeaderListSize(1000))
	defer server.Stop()
	pb.RegisterKVServer(server, &fixedRange{resp: &pb.RangeResponse{}})
	go server.Serve(l)
	kv := pb.NewKVClient(dialer(t, l.Addr().String()).ActiveConnection())
	send := func(key, value string, opts ...grpc.CallOption) error {
		_, err := kv.Range(metadata.AppendToOutgoingContext(t.Context(), key, value), &pb.RangeRequest{}, opts...)
		return err
	}
	require.NoError(t, send("city", "Bern"))
	for _, err := range []error{
		send("city", "Zürich"), send("the city", "Bern"), send("", "Bern"), send("city", strings.Repeat("Bern", 1000)),
		send("city", "Bern", grpc.UseCompressor("unknown")),
	} {
		require.Equal(t, codes.Internal, status.Code(err))
		require.True(t, RefusedToSend(err), err)
	}
	require.False(t, RefusedToSend(status.Error(codes.Internal, "stream terminated by RST_STREAM with error code: INTERNAL_ERROR")))
}
