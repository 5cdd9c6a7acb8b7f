package rawclient

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// serveTokens starts a server that issues tokens, and refuses requests without the latest.
func serveTokens(t *testing.T) string {
	var logins atomic.Int64
	return serve(t, func(stream grpc.ServerStream) error {
		// Any message can be decoded as one without fields, and the other way round.
		if err := stream.RecvMsg(new(pb.StatusRequest)); err != nil {
			return err
		}
		if method, _ := grpc.MethodFromServerStream(stream); method == "/etcdserverpb.Auth/Authenticate" {
			return stream.SendMsg(&pb.AuthenticateResponse{Token: fmt.Sprint("valid.", logins.Add(1))})
		}

		tokens := metadata.ValueFromIncomingContext(stream.Context(), rpctypes.TokenFieldNameGRPC)
		if !slices.Contains(tokens, fmt.Sprint("valid.", logins.Load())) {
			return rpctypes.ErrGRPCInvalidAuthToken
		}
		return stream.SendMsg(new(pb.StatusResponse))
	})
}

// This relies on three details of etcd's client: it keeps its token in the private field authTokenBundle, a call option
// can turn off its retryAuth, and it logs in for each new stream. If etcd changes the first two, each request whose token is
// rejected logs in, and a denial during a login is final. If it changes the third, idle streams are kept needlessly.
func TestWithoutLogin(t *testing.T) {
	cfg := v3.Config{Endpoints: []string{serveTokens(t)}, Logger: zap.NewNop()}
	anonymous, err := v3.New(cfg)
	require.NoError(t, err)
	defer anonymous.Close()
	require.False(t, New(anonymous).CanLogIn())

	cfg.Username, cfg.Password = "root", "secret"
	client, err := v3.New(cfg)
	require.NoError(t, err)
	defer client.Close()
	c := New(client)
	require.True(t, c.CanLogIn())

	errOf := func(_ any, err error) error { return err }
	for name, send := range map[string]func(context.Context) error{
		"Commit": func(ctx context.Context) error { return errOf(c.Commit(ctx, Txn{Then: []Op{{Key: "key"}}})) },
		"Get":    func(ctx context.Context) error { return errOf(c.KV().Get(ctx, "key")) },
		"Txn":    func(ctx context.Context) error { return errOf(c.KV().Txn(ctx).Then(v3.OpGet("key")).Commit()) },
		"Grant":  func(ctx context.Context) error { return errOf(c.Lease().Grant(ctx, 60)) },
	} {
		c.tokens.UpdateAuthToken("expired.1")
		require.Equal(t, rpctypes.ErrInvalidAuthToken, send(WithoutLogin(t.Context())), name)
		require.NoError(t, c.LogIn(t.Context()))
		require.NoError(t, send(WithoutLogin(t.Context())), name)

		c.tokens.UpdateAuthToken("expired.1")
		require.NoError(t, send(t.Context()), "%s logs in by itself", name)
	}

	before := c.Token()
	_, err = client.KeepAliveOnce(t.Context(), 1)
	require.Equal(t, rpctypes.ErrLeaseNotFound, err)
	require.NotEqual(t, before, c.Token(), "a new stream no longer logs in, so idle ones need not be kept")
}
