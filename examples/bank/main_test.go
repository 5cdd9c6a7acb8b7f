//go:build check

package main

import (
	"context"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/examples/internal/service"
	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestService(t *testing.T) {
	db, url := startPostgres(t)
	t.Setenv("DATABASE_URL", url)
	client := etcdtest.New(t).Client(t)
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)

	ctx, shutDown := context.WithCancel(t.Context())
	defer shutDown()
	running := etcdtest.Go(func() error {
		defer listener.Close()
		return run(ctx, service.Env{Client: client, Listener: listener})
	})
	post := func(account, amount string) int {
		resp, err := http.Post("http://"+listener.Addr().String()+"/accounts/"+account+"/deposits",
			"application/x-www-form-urlencoded", strings.NewReader("amount="+amount))
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		return resp.StatusCode
	}

	require.Equal(t, http.StatusNoContent, post("ann", "10"))
	require.Equal(t, http.StatusNoContent, post("ann", "5"))
	for _, invalid := range []string{"", "ten", "0", "-1", "1000001"} {
		require.Equal(t, http.StatusBadRequest, post("ann", invalid), invalid)
	}
	for _, invalid := range []string{"%00", "%ff", strings.Repeat("a", 65)} {
		require.Equal(t, http.StatusBadRequest, post(invalid, "10"), invalid)
	}

	_, err = db.ExecContext(t.Context(), "UPDATE accounts SET token = token + 1000") // as if a later holder had read
	require.NoError(t, err)
	require.Equal(t, http.StatusServiceUnavailable, post("ann", "10"))

	var balance int
	require.NoError(t, db.QueryRowContext(t.Context(), "SELECT balance FROM accounts").Scan(&balance))
	require.Equal(t, 15, balance)

	shutDown()
	require.NoError(t, running.Wait(t))
	leases, err := client.Leases(t.Context())
	require.NoError(t, err)
	require.Empty(t, leases.Leases)
}
