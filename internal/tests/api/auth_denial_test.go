package api_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/rawclient"
)

// certified is a client with a password, and a certificate whose user has no permissions.
type certified struct {
	*clientv3.Client
	logins *atomic.Int64
	txns   atomic.Int64
	blanks atomic.Int64 // how many of the next transactions meet a login, and have a new token afterwards
}

func newCertified(t *testing.T) *certified {
	cluster := authServer(t)
	restrictedClient(t, cluster, "locks/")
	c, cfg := new(certified), etcdtest.ClientConfig(cluster.Endpoints()...)
	cfg.Username, cfg.Password = "guest", "secret"
	cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(c.intercept))
	c.Client, c.logins = countingClient(t, cfg)
	return c
}

func (c *certified) intercept(
	ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	send := func() error {
		err := invoke(ctx, method, req, resp, cc, opts...)
		if errors.Is(rpctypes.Error(err), rpctypes.ErrUserEmpty) {
			return rpctypes.ErrGRPCPermissionDenied // as a server that falls back on the certificate
		}
		return err
	}
	if !strings.HasSuffix(method, "/Txn") {
		return send()
	}
	if c.txns.Add(1); c.blanks.Add(-1) < 0 {
		return send()
	}
	denial := rawclient.WithoutToken(cc, send)
	if err := rawclient.New(c.Client).LogIn(ctx); err != nil {
		return err
	}
	return denial
}

func TestDenial_WhileTheClientHasNoToken(t *testing.T) {
	t.Parallel()
	c := newCertified(t)
	m := concurrency.NewMutex(session(t, c.Client), "locks/a")
	require.NoError(t, rawclient.WithoutToken(c.ActiveConnection(), func() error { return m.Lock(t.Context()) }))
}

func TestDenial_OfAReadThatRequiresALeader(t *testing.T) {
	t.Parallel()
	c := newCertified(t)
	require.Equal(t, concurrency.ErrElectionNoLeader, rawclient.WithoutToken(c.ActiveConnection(), func() error {
		_, err := concurrency.LeaderOf(clientv3.WithRequireLeader(t.Context()), c.Client, "locks/a")
		return err
	}))
}

func TestDenial_DuringLoginsThatHaveEnded(t *testing.T) {
	t.Parallel()
	c := newCertified(t)
	c.blanks.Store(2)
	require.NoError(t, concurrency.NewMutex(session(t, c.Client), "locks/a").Lock(t.Context()))

	c.blanks.Store(2)
	_, err := concurrency.NewSTM(c.Client, func(s concurrency.STM) error { s.Put("locks/data", "value"); return nil })
	require.NoError(t, err)
	require.EqualValues(t, 1, etcdtest.Keys(t, c.Client, "locks/data")[0].Version)
}

func TestDenial_ForLackOfPermissionIsFinal(t *testing.T) {
	t.Parallel()
	c := newCertified(t)
	c.logins.Store(0)
	put := func(s concurrency.STM) error { s.Put("forbidden", "value"); return nil }
	_, err := concurrency.NewSTM(c.Client, put)
	require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)
	require.EqualValues(t, 1, c.txns.Load())
	require.Zero(t, c.logins.Load())

	c.blanks.Store(1000)
	_, err = concurrency.NewSTM(c.Client, put)
	require.ErrorIs(t, err, rpctypes.ErrPermissionDenied, "even if the token keeps changing")
}
