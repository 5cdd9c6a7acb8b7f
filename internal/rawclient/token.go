package rawclient

import (
	"context"
	"fmt"
	"reflect"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/credentials"
)

// Token returns the auth token that etcd's client sends on one of gRPC's subchannels, or "". No interceptor sees it.
func Token[SubConn any](conn SubConn) string {
	v := reflect.ValueOf(conn)
	for _, name := range []string{"ac", "dopts", "copts", "PerRPCCredentials"} {
		if v = fieldOf(reflect.Indirect(v), name); !v.IsValid() {
			return ""
		}
	}
	all, _ := reflect.TypeAssert[[]credentials.PerRPCCredentials](v)
	for _, c := range all {
		if fmt.Sprintf("%T", c) == "*credentials.perRPCCredential" { // those of the program may do anything
			md, _ := c.GetRequestMetadata(context.Background())
			return md[rpctypes.TokenFieldNameGRPC]
		}
	}
	return ""
}
