package lock

import (
	"context"
	"runtime"
	"testing"
	"weak"

	"github.com/stretchr/testify/require"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/lease"
	"example.com/etcd/concurrency/internal/perclient"
)

// Sessions on one lease and one client share what they know, until none is left.
func TestSessionsOnOneLeaseShareTheirKeyTable(t *testing.T) {
	client := &v3.Client{}
	p := tableOf(perclient.Of(client), 1)
	runtime.GC()
	require.Same(t, p, tableOf(perclient.Of(client), 1), "they are still in use")
	require.NotSame(t, p, tableOf(perclient.Of(client), 2))
	require.NotSame(t, p, tableOf(perclient.Of(&v3.Client{}), 1))
	state := weak.Make(p.client)
	runtime.KeepAlive(p)
	etcdtest.Eventually(t, func() bool {
		runtime.GC()
		return state.Value() == nil
	}, "they are forgotten")
	runtime.KeepAlive(client)
}

// Two clusters may grant the same ID. A key that is in use in one of them must not keep a leftover alive in the other.
func TestKeyTable_LeaseOfAnotherClusterIsNoPeer(t *testing.T) {
	first, second := openSession(t), openSession(t)
	const id = 0xc1
	ours, theirs := tableOf(first.lease.PerClient(), id), tableOf(second.lease.PerClient(), id)
	theirs.get("lock/c1").enter(true)
	require.False(t, ours.usedByPeer("lock/c1"))

	theirs.heir.Store(second.lease)
	require.True(t, ours.usedByPeer("lock/c1"), "the lease is the same if one has adopted it")
}

// etcd's lock service opens a session for each call and forgets it. Another call, whose join has no
// answer, finds the key by which the first one holds.
func TestSession_CleanupLeavesTheLockOfAnEarlierCallAlone(t *testing.T) {
	config := etcdtest.ClientConfig(etcdtest.New(t).Endpoints()...)
	f, opts := fault.Intercept()
	config.DialOptions = opts
	client, err := v3.New(config)
	require.NoError(t, err)
	t.Cleanup(func() { client.Close() })
	ctx := t.Context()
	granted, err := client.Grant(ctx, 60)
	require.NoError(t, err)
	call := func() *Handle {
		s, err := lease.Open(ctx, client, lease.Config{TTL: 60, ID: granted.ID, Ctx: ctx})
		require.NoError(t, err)
		s.Orphan()
		return new(NewMutex(new(NewSession(s, "").Lineage()), "lock"))
	}
	token, known := func() (int64, weak.Pointer[keyTable]) {
		m := call()
		require.NoError(t, m.Lock(ctx))
		return m.Ticket().Rev, weak.Make(m.participant().table())
	}()
	etcdtest.Eventually(t, func() bool {
		runtime.GC()
		return known.Value() == nil
	}, "what the first call knew is forgotten")
	second := call()
	join := f.HoldAnswer(fault.Txn, 1)
	short, cancel := context.WithCancel(ctx)
	lock := etcdtest.Go(func() error { return second.Lock(short) })
	<-join.Reached()
	cancel()
	require.Equal(t, context.Canceled, lock.Wait(t))
	looks := f.Count(fault.Get)
	etcdtest.Eventually(t, func() bool { return f.Count(fault.Get) > looks }, "the cleanup has looked")
	keys := etcdtest.Keys(t, client, "lock/")
	require.Len(t, keys, 1)
	require.Equal(t, token, keys[0].CreateRevision)
	_, err = client.Revoke(ctx, granted.ID)
	require.NoError(t, err)
}
