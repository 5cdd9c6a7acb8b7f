package rawclient

import (
	"context"
	"fmt"
	"reflect"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// tokenCredentials is how etcd's client adds its auth token to each request, after all interceptors.
type tokenCredentials interface {
	credentials.PerRPCCredentials
	UpdateAuthToken(token string)
}

// Token returns the auth token that etcd's client sends on one of gRPC's subchannels, or "".
func Token[SubConn any](conn SubConn) string { return tokenIn(credentialsOf(field(conn, "ac"))) }

// WithoutToken calls send while etcd's client sends no auth token. It puts the token back, unless there is a new one
// by then, because a login of the program itself does not replace it.
func WithoutToken(conn *grpc.ClientConn, send func() error) error {
	c := credentialsOf(reflect.ValueOf(conn))
	if token := tokenIn(c); token != "" {
		c.UpdateAuthToken("")
		defer func() {
			if tokenIn(c) == "" {
				c.UpdateAuthToken(token)
			}
		}()
	}
	return send()
}

func tokenIn(c credentials.PerRPCCredentials) string {
	if c == nil {
		return ""
	}
	md, _ := c.GetRequestMetadata(context.Background())
	return md[rpctypes.TokenFieldNameGRPC]
}

// credentialsOf searches the dial options of a channel or a subchannel. It may return nil.
func credentialsOf(channel reflect.Value) tokenCredentials {
	if f := fieldOf(fieldOf(fieldOf(reflect.Indirect(channel), "dopts"), "copts"), "PerRPCCredentials"); f.IsValid() {
		all, _ := reflect.TypeAssert[[]credentials.PerRPCCredentials](f)
		for _, c := range all {
			// The program's own credentials may block or send requests, so only etcd's are asked for a token.
			if c, ok := c.(tokenCredentials); ok && fmt.Sprintf("%T", c) == "*credentials.perRPCCredential" {
				return c
			}
		}
	}
	return nil
}
