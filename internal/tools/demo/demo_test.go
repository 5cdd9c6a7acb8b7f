package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestDemo_Smoke(t *testing.T) {
	cluster := etcdtest.New(t)
	client := cluster.Client(t)
	_, err := client.Put(t.Context(), "demo-unrelated", "")
	require.NoError(t, err)

	var out strings.Builder
	require.NoError(t, run(t.Context(), &out, cluster.Endpoint(0), nil))
	require.Contains(t, out.String(), "Sold 150 tickets for 150 different seats.")
	require.Contains(t, out.String(), "survived 3 failovers.")
	require.Contains(t, out.String(), "The total is still $500.")
	require.Regexp(t, `account 1 has \$\d`, out.String())
	require.NotContains(t, out.String(), "$-")
	require.Len(t, etcdtest.Keys(t, client, "demo-"), 1, "only the unrelated key is left")
	etcdtest.WaitLeases(t, client, 0)
}
