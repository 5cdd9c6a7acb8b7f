package service

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestStart_FailsWithoutAccess(t *testing.T) {
	server := etcdtest.New(t)
	require.NoError(t, etcdtest.EnableAuth(t.Context(), server.Client(t), "secret", nil))

	run := func(context.Context, Env) error { return errors.New("the service has started") }
	err := start(server.Endpoints(), "127.0.0.1:0", []string{"locks/"}, run)
	require.ErrorIs(t, err, rpctypes.ErrUserEmpty)
	require.ErrorContains(t, err, "locks/")
}
