package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

func TestLongQueue(t *testing.T) {
	const waiters = 40 // enough for concurrent requests
	server := etcdtest.New(t)
	client := server.Client(t)
	stuck := hold(t, openSession(t, client), "report")
	for range waiters {
		putKeys(t, openSession(t, client), "report/LEASE")
	}
	table := mustRun(t, "-endpoints", server.Endpoints()[0], "report")
	require.Equal(t, 1+waiters, strings.Count(table, "s of 60s"))

	config := etcdtest.ClientConfig(server.Endpoints()...)
	requests, opts := fault.Intercept()
	config.DialOptions = opts
	operator, err := clientv3.New(config)
	require.NoError(t, err)
	t.Cleanup(func() { operator.Close() })
	o := options{names: []string{"report"}, evictToken: stuck.Rev()}
	require.NoError(t, command{o, &connection{Client: operator}, &output{}}.evict(t.Context()))
	require.Equal(t, 1, requests.Count(fault.Txn))
	require.Zero(t, requests.Count(fault.TimeToLive))
}
