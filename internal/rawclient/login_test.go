package rawclient

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestWithoutLogin(t *testing.T) {
	cluster := etcdtest.New(t, etcdtest.Config(func(_ int, cfg *embed.Config) { cfg.BcryptCost = 4 }))
	admin, must := cluster.Client(t), func(_ any, err error) { require.NoError(t, err) }
	must(admin.UserAdd(t.Context(), "root", "secret"))
	must(admin.UserGrantRole(t.Context(), "root", "root"))
	must(admin.AuthEnable(t.Context()))
	require.False(t, New(admin).CanLogIn())

	cfg := etcdtest.ClientConfig(cluster.Endpoints()...)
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
