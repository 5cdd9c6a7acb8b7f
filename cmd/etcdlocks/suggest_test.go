package main

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSuggest(t *testing.T) {
	s := openSession(t, cluster(t))
	token := putKeys(t, s, "u/a%2Bb@x/LEASE", "u/c%2Fd/LEASE", "/locks/x/LEASE", "bin\xff/LEASE")
	for arg, want := range map[string]string{
		"u/a+b@x":             "u/a%2Bb@x, is in use",
		"/u/a+b@x":            " u/a%2Bb@x, is in use",
		"u/c/d":               "u/c%2Fd, is in use",
		"locks/x":             "/locks/x, is in use",
		`bin\xff`:             `$'bin\xff', is in use`,
		`"bin\xff"`:           `$'bin\xff', is in use`,
		"127.0.0.1:1":         "Separate endpoints with commas",
		"https://etcd-2:2379": "Separate endpoints with commas",
	} {
		require.Contains(t, mustRun(t, arg), want)
		var got snapshot
		require.NoError(t, json.Unmarshal([]byte(mustRun(t, "-json", arg)), &got))
		require.Equal(t, arg, got.Locks[0].Name)
		require.Empty(t, got.Locks[0].Keys)
		require.Contains(t, got.Locks[0].Note, want)
		require.ErrorContains(t, run(t.Context(), &output{}, []string{"-evict", token, arg}), "exact name")
	}
	require.NotContains(t, mustRun(t, "-json", "order:17", "u/a+c@x"), "note")
}
