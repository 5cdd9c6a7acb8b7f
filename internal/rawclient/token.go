package rawclient

import (
	"context"
	"reflect"
	"strings"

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
func Token(conn subConn) string { return tokenIn(etcdsAmong(subConnCredentials.of(conn))) }

// Extensible reports whether there is a token that lives longer if a member sees it. A JWT, with its two dots, does not.
func Extensible(token string) bool { return token != "" && strings.Count(token, ".") != 2 }

// subConn stands for balancer.SubConn, whose package only programs with the failover options may depend on.
type subConn interface {
	Connect()
	Shutdown()
}

// subConnType returns gRPC's implementation of balancer.SubConn, or nil. No public function leads to it without a
// connection, but each subchannel refers to the one that wraps it.
func subConnType() reflect.Type {
	subchannel := subchannelType()
	if subchannel == nil {
		return nil
	}
	for f := range subchannel.Elem().Fields() {
		if f.Type.Kind() == reflect.Pointer && f.Type.Implements(reflect.TypeFor[subConn]()) {
			return f.Type
		}
	}
	return nil
}

// WithoutToken calls send while etcd's client sends no auth token. It puts the token back, unless there is a new one
// by then, because a login of the program itself does not replace it.
func WithoutToken(conn *grpc.ClientConn, send func() error) error {
	c := etcdsAmong(connCredentials.of(conn))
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

// etcdsAmong returns the credentials of etcd's client, or nil. The program's own may block or send requests, so they must
// not be asked for a token.
func etcdsAmong(all []credentials.PerRPCCredentials) tokenCredentials {
	for _, c := range all {
		t := reflect.TypeOf(c)
		if c, ok := c.(tokenCredentials); ok && t.Kind() == reflect.Pointer && t.Elem().PkgPath() == etcdClientPath+"/credentials" {
			return c
		}
	}
	return nil
}
