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
	post := func(path, form string) int {
		resp, err := http.Post("http://"+listener.Addr().String()+"/accounts/"+path,
			"application/x-www-form-urlencoded", strings.NewReader(form))
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		return resp.StatusCode
	}
	deposit := func(account, amount string) int { return post(account+"/deposits", "amount="+amount) }

	require.Equal(t, http.StatusNoContent, deposit("ann", "10"))
	require.Equal(t, http.StatusNoContent, deposit("ann", "5"))
	for _, invalid := range []string{"", "ten", "0", "-1", "1000001"} {
		require.Equal(t, http.StatusBadRequest, deposit("ann", invalid), invalid)
	}
	for _, invalid := range []string{"%00", "%ff", strings.Repeat("a", 65)} {
		require.Equal(t, http.StatusBadRequest, deposit(invalid, "10"), invalid)
	}

	require.Equal(t, http.StatusNoContent, post("ann/transfers", "to=bob&amount=6"))
	require.Equal(t, http.StatusNoContent, post("bob/transfers", "to=ann&amount=2"))
	require.Equal(t, http.StatusConflict, post("bob/transfers", "to=ann&amount=5"))
	for _, invalid := range []string{"to=ann&amount=1", "amount=1", "to=%00&amount=1", "to=bob&amount=-1"} {
		require.Equal(t, http.StatusBadRequest, post("ann/transfers", invalid), invalid)
	}

	_, err = db.ExecContext(t.Context(), "UPDATE accounts SET token = token + 1000") // as if a later holder had read
	require.NoError(t, err)
	require.Equal(t, http.StatusServiceUnavailable, deposit("ann", "10"))
	require.Equal(t, http.StatusServiceUnavailable, post("ann/transfers", "to=bob&amount=1"))
	require.Equal(t, []int{11, 4}, balances(t, db, "ann", "bob"))

	shutDown()
	require.NoError(t, running.Wait(t))
	leases, err := client.Leases(t.Context())
	require.NoError(t, err)
	require.Empty(t, leases.Leases)
}
