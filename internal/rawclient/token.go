package rawclient

import (
	"context"
	"reflect"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// tokenCredentials is how etcd's client adds its auth token to each request, after all interceptors.
type tokenCredentials interface {
	credentials.PerRPCCredentials
	tokenStore
}

// Token returns the auth token that etcd's client sends on one of gRPC's subchannels, or "".
func Token[SubConn any](conn SubConn) string {
	c := credentialsOf(field(conn, "ac"))
	if c == nil {
		return ""
	}
	md, _ := c.GetRequestMetadata(context.Background())
	return md[rpctypes.TokenFieldNameGRPC]
}

// DropToken makes etcd's client send no auth token until its next login.
func DropToken(conn *grpc.ClientConn) {
	if c := credentialsOf(reflect.ValueOf(conn)); c != nil {
		c.UpdateAuthToken("")
	}
}

// credentialsOf searches the dial options of a channel or a subchannel. It may return nil.
func credentialsOf(channel reflect.Value) tokenCredentials {
	if f := fieldOf(fieldOf(fieldOf(reflect.Indirect(channel), "dopts"), "copts"), "PerRPCCredentials"); f.IsValid() {
		all, _ := reflect.TypeAssert[[]credentials.PerRPCCredentials](f)
		for _, c := range all {
			if c, ok := c.(tokenCredentials); ok {
				return c
			}
		}
	}
	return nil
}
