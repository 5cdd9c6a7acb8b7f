package rawclient

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// PlainText assumes that gRPC quotes the error of a dial after "connection error: desc = ". If that wording changes, the
// errors of this module are about 100 characters longer.
func TestPlainText_OfAFailedDial(t *testing.T) {
	client, address := refused(t)
	_, err := pb.NewKVClient(client.ActiveConnection()).Range(t.Context(), NewPing(), grpc.WaitForReady(false), noRetriesOption())
	require.Regexp(t, "^dial tcp "+address+": .*refused", PlainText(err))
}

func TestPlainText_KeepsOtherTexts(t *testing.T) {
	for want, err := range map[string]error{
		"etcdserver: no leader":                 rpctypes.ErrNoLeader,
		"connection error: desc = unquoted":     status.Error(codes.Unavailable, "connection error: desc = unquoted"),
		"rpc error: code = Unavailable desc = ": status.Error(codes.Unavailable, ""),
	} {
		require.Equal(t, want, PlainText(err))
	}
}
