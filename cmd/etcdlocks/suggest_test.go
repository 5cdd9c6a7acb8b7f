package main

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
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
	require.Contains(t, mustRun(t, "-json", "locks/x"), "note")
	require.NotContains(t, mustRun(t, "-json", "order:17", "u/a+c@x"), "note")
}

func TestSuggest_ArgumentsThatAreNoNames(t *testing.T) {
	putKeys(t, openSession(t, cluster(t)), "locks/a/LEASE/7", "locks/b/LEASE/7", "watch/LEASE")
	for arg, want := range map[string]string{
		"locks/a, locks/b": "locks/a, is in use. A different lock, locks/b, is in use.",
		"locks/a,":         "locks/a, is in use.",
		"locks/*":          "use -prefix locks/",
		"locks/.*":         "use -prefix locks/",
		"locks/[ab]":       "use -prefix locks/",
		"locks/{x,y}":      "use -prefix locks/",
		"locks/%":          "use -prefix locks/",
		"holders":          "no subcommands",
		"*":                `use -prefix ""`,
		"list":             "no subcommands",
		"lsit":             "no subcommands",
		"Help":             "no subcommands",
	} {
		lines := rows(mustRun(t, arg))
		require.Len(t, lines, 2, arg)
		require.Regexp(t, `^`+regexp.QuoteMeta(arg)+` at revision \d+ is free$`, lines[0])
		require.Contains(t, lines[1], want)
	}
	require.Contains(t, mustRun(t, "-prefix", "locks/*"), "use -prefix locks/\n")
	require.Contains(t, mustRun(t, "-json", "-prefix", "locks/*"), `use -prefix locks/"`)
	require.NotContains(t, mustRun(t, "-json", "watch", "report", "job", "a%2Fb", "{tenant}/a"), "note")
}

func TestSuggest_Prefix(t *testing.T) {
	putKeys(t, openSession(t, cluster(t)), "locks/a/LEASE/7", "u/a%2Bb/x/~r/LEASE/7", "data/row")
	for arg, want := range map[string]string{
		"/locks/": "locks/",
		"/locks":  "locks",
		"u/a+b/":  "u/a%2Bb/",
		"/":       `""`,
	} {
		lines := rows(mustRun(t, "-prefix", arg))
		require.Equal(t, []string{"Other locks are in use; try -prefix " + want}, lines[1:], arg)
		var got directory
		require.NoError(t, json.Unmarshal([]byte(mustRun(t, "-json", "-prefix", arg)), &got))
		require.Equal(t, directory{Prefix: arg, Locks: []summary{}, Note: lines[1]}, got)
	}
	require.Contains(t, mustRun(t, "-json", "-prefix", "/"), "note")
	for _, arg := range []string{"/data/", "/nothing/"} {
		require.NotContains(t, mustRun(t, "-json", "-prefix", arg), "note")
	}
}

func TestSuggest_PrefixIsQuotedForTheShell(t *testing.T) {
	putKeys(t, openSession(t, cluster(t)), "my jobs/1/LEASE")
	for _, args := range [][]string{{"my jobs"}, {"my jobs/*"}, {"-prefix", "/my jobs/"}} {
		require.Contains(t, mustRun(t, args...), "-prefix 'my jobs/'")
	}
}

func TestSuggest_ReadsLittleOfAGuessedName(t *testing.T) {
	const keys, size = 200, 1000
	c := etcdtest.New(t)
	client := c.Client(t)
	for i := range keys {
		_, err := client.Put(t.Context(), fmt.Sprint("data/", i), strings.Repeat("x", size))
		require.NoError(t, err)
	}
	sent := func() int {
		n, err := c.Metric(0, "etcd_network_client_grpc_sent_bytes_total")
		require.NoError(t, err)
		return n
	}

	for _, arg := range []string{"/data", "data/694d7c2a1b3f0001"} {
		before := sent()
		mustRun(t, "-endpoints", c.Endpoint(0), arg)
		require.InDelta(t, 32*size, sent()-before, 8*size, arg)
	}
}
