package main

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

func TestEvict_Holder(t *testing.T) {
	client := cluster(t)
	s := openSession(t, client, concurrency.WithIdentity("stuck"))
	stuck := hold(t, s, "report")
	held := stuck.Ctx()
	next := concurrency.NewMutex(openSession(t, client), "report")
	waiting := etcdtest.Go(func() error { return next.Lock(t.Context()) })
	etcdtest.WaitKeys(t, client, "report/", 2)

	args := []string{"report", "--evict", fmt.Sprint(stuck.Rev())}
	require.Contains(t, mustRun(t, args...), "(stuck) from report")
	require.NoError(t, waiting.Wait(t))
	etcdtest.Eventually(t, func() bool { return held.Err() != nil }, "the holder notices")
	require.ErrorIs(t, context.Cause(held), concurrency.ErrKeyDeleted)
	require.NoError(t, s.Ctx().Err())

	require.ErrorContains(t, run(t.Context(), &output{}, args), "nothing was evicted")
	require.Len(t, etcdtest.Keys(t, client, "report/"), 1)
}

func TestEvict_OnlyTheNamedHolder(t *testing.T) {
	client := cluster(t)
	s := openSession(t, client)
	batch := putKeys(t, s, "l/a/LEASE/1", "l/b/LEASE/2")
	waiter := putKeys(t, s, "l/a/LEASE")
	data := putKeys(t, s, "l/a/notes")
	for want, args := range map[string][]string{
		"belongs to the lock l/a": {"-evict", batch, "l"},
		"exact name":              {"-evict", batch, "l/a/"},
		"is waiting":              {"-evict", waiter, "l/a"},
		"no key of l/b":           {"-evict", waiter, "l/b"},
		"may be data":             {"-evict", data, "l/a"},
	} {
		require.ErrorContains(t, run(t.Context(), &output{}, args), want)
	}
	require.Contains(t, mustRun(t, "-json", "-evict", batch, "l/b"), `"evicted":{"key":"l/b/`)
	require.Empty(t, etcdtest.Keys(t, client, "l/b/"))
	require.Len(t, etcdtest.Keys(t, client, "l/a/"), 3)
}

func TestEvict_KeyIsReusedAfterTheRead(t *testing.T) {
	client := cluster(t)
	m := hold(t, openSession(t, client), "report")
	read := holder{Key: m.Key(), Token: m.Rev()}
	require.NoError(t, m.Unlock(t.Context()))
	require.NoError(t, m.Lock(t.Context()))
	c := command{etcd: &connection{Client: client}, out: &output{}}
	require.ErrorContains(t, c.deleteKey(t.Context(), "report", read), "nothing was evicted")
	require.Len(t, etcdtest.Keys(t, client, "report/"), 1)
}

func TestEvict_DuringAHandOver(t *testing.T) {
	client := cluster(t)
	m := hold(t, openSession(t, client), "report")

	faults, options := fault.Intercept()
	config := etcdtest.ClientConfig(client.Endpoints()...)
	config.DialOptions = append(config.DialOptions, options...)
	refused, err := clientv3.New(config)
	require.NoError(t, err)
	defer refused.Close()
	faults.Refuse(fault.Txn, 2, codes.Unknown, "raft proposal dropped")

	c := command{etcd: &connection{Client: refused}, out: &output{}}
	require.NoError(t, c.deleteKey(t.Context(), "report", holder{Key: m.Key(), Token: m.Rev()}))
	require.Empty(t, etcdtest.Keys(t, client, "report/"))
}

func TestEvict_PermitThatMayBeWaiting(t *testing.T) {
	client := cluster(t)
	s := openSession(t, client)
	first, second := putKeys(t, s, "pool/~p/LEASE/1"), putKeys(t, s, "pool/~p/LEASE/2")
	require.ErrorContains(t, run(t.Context(), &output{}, []string{"-evict", second, "pool"}), "with -permits")
	require.ErrorContains(t, run(t.Context(), &output{}, []string{"-evict", second, "-permits=1", "pool"}), "is waiting")
	mustRun(t, "-evict", second, "-permits=2", "pool")
	mustRun(t, "-evict", first, "pool")
	require.Empty(t, etcdtest.Keys(t, client, "pool/"))
}

func TestEvict_WhileAMemberIsCutOff(t *testing.T) {
	c := etcdtest.New(t, etcdtest.Members(3), etcdtest.PeerProxies())
	t.Setenv("ETCDCTL_ENDPOINTS", strings.Join(c.Endpoints(), ","))
	leader := c.Leader()
	s := openSession(t, c.MemberClient(t, leader))
	require.NoError(t, c.Isolate((leader+1)%3))

	// Each run begins with a member at random.
	for i := range 15 {
		name := fmt.Sprint("locks/", i)
		token := fmt.Sprint(hold(t, s, name).Rev())
		require.Contains(t, mustRun(t, "-prefix", "locks/"), name)
		require.Contains(t, mustRun(t, "-evict", token, name), "Evicted")
		require.Contains(t, mustRun(t, name), "is free")
	}
}
