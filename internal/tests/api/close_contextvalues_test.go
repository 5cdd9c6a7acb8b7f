package api_test

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

type tenantKey struct{}

func withCredentials(ctx context.Context, token string) context.Context {
	return metadata.AppendToOutgoingContext(context.WithValue(ctx, tenantKey{}, "tenant"), "x-token", token)
}

// checkRevocations is an interceptor that refuses a revocation without a tenant and a valid token.
func checkRevocations(
	ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	md, _ := metadata.FromOutgoingContext(ctx)
	_, revokes := req.(*pb.LeaseRevokeRequest)
	if revokes && (ctx.Value(tenantKey{}) == nil || !slices.Equal(md.Get("x-token"), []string{"valid"})) {
		return errors.New("no credentials")
	}
	return invoke(ctx, method, req, resp, cc, opts...)
}

func TestClose_RevokesWithTheValuesOfTheSession(t *testing.T) {
	background := context.Background()
	valid := concurrency.WithContext(withCredentials(background, "valid"))
	for what, use := range map[string]func(*testing.T, *clientv3.Client) error{
		"Close":        func(t *testing.T, c *clientv3.Client) error { return session(t, c, valid).Close() },
		"CloseContext": func(t *testing.T, c *clientv3.Client) error { return session(t, c, valid).CloseContext(t.Context()) },
		"CloseContext prefers its own": func(t *testing.T, c *clientv3.Client) error {
			s := session(t, c, concurrency.WithContext(withCredentials(background, "expired")))
			return s.CloseContext(withCredentials(background, "valid"))
		},
		"CloseContext with other metadata": func(t *testing.T, c *clientv3.Client) error {
			return session(t, c, valid).CloseContext(clientv3.WithRequireLeader(background))
		},
		"Locks": func(t *testing.T, c *clientv3.Client) error {
			locks := concurrency.NewLocks(c, valid)
			_, err := locks.Session(t.Context())
			require.NoError(t, err)
			return locks.Close(t.Context())
		},
		"RunLeader": func(t *testing.T, c *clientv3.Client) error {
			return concurrency.RunLeader(t.Context(), c, "name", "", func(context.Context) error { return nil }, valid)
		},
		"RunLeader with values in its context": func(_ *testing.T, c *clientv3.Client) error {
			return concurrency.RunLeader(withCredentials(background, "valid"), c, "name", "", func(context.Context) error { return nil })
		},
	} {
		t.Run(what, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				c, _ := b.Client("client", grpc.WithChainUnaryInterceptor(checkRevocations))
				require.NoError(b.T(), use(b.T(), c))
				leases, err := c.Leases(background)
				require.NoError(b.T(), err)
				require.Empty(b.T(), leases.Leases)
			})
		})
	}
}
