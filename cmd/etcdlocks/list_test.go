package main

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestList(t *testing.T) {
	s := openSession(t, cluster(t))
	lease := leaseID(s.Lease())
	first := putKeys(t, s, "l/a/LEASE/1", "l/b/c/LEASE", "l/p/~p/LEASE/1", "l/r/~r/LEASE/1", "l/data", "other/LEASE")
	second := putKeys(t, s, "l/a/LEASE", "l/b/LEASE", "l/p/~p/LEASE/2", "l/r/~r/LEASE/2")
	row := func(start, token string) string { return start + " " + token + " " + lease + " host" }
	require.Equal(t, []string{
		"NAME WAITERS KIND TOKEN LEASE VALUE",
		row("l/a 1 exclusive", first),
		"l/b 1 - - - (blocked by another key below this name)",
		row("l/b/c 0 exclusive", first),
		row("l/p 0-1 permit", first),
		row("l/r 0 reader", first),
		row("l/r 0 reader", second),
		"etcd does not store the size of a semaphore. Use -permits to see all of its holders.",
	}, rows(mustRun(t, "l/", "--prefix")))
	require.Contains(t, rows(mustRun(t, "-prefix", "l/p", "-permits", "2")), row("l/p 0 permit", second))
	require.JSONEq(t, fmt.Sprintf(`{"prefix": "l/a", "locks": [{"name": "l/a", "waiters": 1, "holders": [
		{"key": "l/a/%s/1", "token": %s, "kind": "exclusive", "lease": %[1]q, "value": "host"}]}]}`, lease, first),
		mustRun(t, "-json", "-prefix", "l/a"))
	require.JSONEq(t, `{"prefix": "x", "locks": []}`, mustRun(t, "-json", "-prefix", "x"))
}
