package fault_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/rawclient"
)

func intercepted(t *testing.T) (*clientv3.Client, *fault.Faults) {
	t.Helper()
	clean(t)
	f, opts := fault.Intercept()
	cfg := etcdtest.ClientConfig(server.Endpoints()...)
	cfg.DialOptions = opts
	client, err := clientv3.New(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { client.Close() })
	return client, f
}

func TestIntercept_LeavesTheClientOrdinary(t *testing.T) {
	client, _ := intercepted(t)
	_, err := client.Get(t.Context(), "key") // connects
	require.NoError(t, err)
	raw := rawclient.New(client)
	require.True(t, raw.Unseen())
	_, directWatches := raw.WatchPrefix()
	require.True(t, directWatches)
	require.False(t, raw.KVReplaced())
	require.NotNil(t, raw.LeaseService())
}

func TestIntercept_Requests(t *testing.T) {
	client, f := intercepted(t)
	f.Refuse(fault.Put, 1, codes.PermissionDenied, "etcdserver: permission denied")
	_, err := client.Put(t.Context(), "key", "")
	require.Equal(t, rpctypes.ErrPermissionDenied, err)
	require.Empty(t, etcdtest.Keys(t, client, "key"))

	f.LoseAnswer(fault.Put, 1, rpctypes.ErrNoSpace)
	_, err = client.Put(t.Context(), "key", "")
	require.Equal(t, rpctypes.ErrNoSpace, err)

	ctx, cancel := context.WithCancel(t.Context())
	f.Before(fault.Txn, 1, cancel)
	f.Hold(fault.Txn, 1)
	_, err = client.Delete(ctx, "key")
	require.Equal(t, context.Canceled, err)
	require.Len(t, etcdtest.Keys(t, client, "key"), 1)
	require.Equal(t, "Get 2, Put 2, Txn 1", f.String())
}

func TestIntercept_Renewals(t *testing.T) {
	client, f := intercepted(t)
	lease, err := client.Grant(t.Context(), 600)
	require.NoError(t, err)
	f.Refuse(fault.KeepAliveOnce, 1, codes.PermissionDenied, "etcdserver: permission denied")
	_, err = client.KeepAliveOnce(t.Context(), lease.ID)
	require.Equal(t, rpctypes.ErrPermissionDenied, err)

	f.LoseAnswer(fault.KeepAliveOnce, 1, nil)
	_, err = client.KeepAliveOnce(t.Context(), lease.ID)
	require.NoError(t, err, "the client retries")
	require.Equal(t, "Grant 1, KeepAliveOnce 3, KeepAlive 3", f.String())
}

func TestIntercept_Watches(t *testing.T) {
	client, f := intercepted(t)
	watch := func() clientv3.WatchChan { return client.Watch(t.Context(), "key", clientv3.WithCreatedNotify()) }
	gate := f.BreakWatch(1, rpctypes.ErrCompacted)
	f.BrokenWatch(3, rpctypes.ErrPermissionDenied)
	broken, spared := watch(), watch()
	require.True(t, (<-broken).Created)
	require.True(t, (<-spared).Created)
	refusal := <-watch()
	require.ErrorContains(t, refusal.Err(), "permission denied")

	gate.Open()
	_, err := client.Put(t.Context(), "key", "")
	require.NoError(t, err)
	end := <-broken
	require.Equal(t, rpctypes.ErrCompacted, end.Err())
	require.Len(t, (<-spared).Events, 1)
}

func TestIntercept_CompactBeforeWatch(t *testing.T) {
	client, f := intercepted(t)
	f.CompactBeforeWatch(1, server.Client(t), "other")
	read, err := client.Get(t.Context(), "key")
	require.NoError(t, err)
	resp := <-client.Watch(t.Context(), "key", clientv3.WithRev(read.Header.Revision+1))
	require.Equal(t, rpctypes.ErrCompacted, resp.Err())
	require.Equal(t, "Get 1, Watch 1", f.String())
}

func TestIntercept_DelayAnswers(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		f, opts := fault.Intercept()
		client, _ := b.Client("client", opts...)
		f.DelayAnswers(fault.Put, time.Minute)
		began := time.Now()
		_, err := client.Put(t.Context(), "key/1", "")
		require.NoError(t, err)
		require.Equal(t, time.Minute, time.Since(began).Truncate(time.Second))

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err = client.Put(ctx, "key/2", "")
		require.Equal(t, context.DeadlineExceeded, err)
		require.Len(t, etcdtest.Keys(t, client, "key/"), 2)
	})
}

func TestIntercept_FutureRevision(t *testing.T) {
	client, f := intercepted(t)
	put, err := client.Put(t.Context(), "key", "")
	require.NoError(t, err)
	at := clientv3.WithRev(put.Header.Revision)
	read := clientv3.OpGet("key", at, clientv3.WithSerializable())
	txn := func(ops ...clientv3.Op) clientv3.Op { return clientv3.OpTxn(nil, ops, nil) }

	f.FutureRevision(2)
	for i, tc := range []struct {
		op   clientv3.Op
		want error
	}{
		{clientv3.OpGet("key", at), nil},
		{clientv3.OpGet("key", clientv3.WithSerializable()), nil},
		{txn(read, clientv3.OpPut("other", "")), nil},
		{read, rpctypes.ErrFutureRev},
		{txn(read), rpctypes.ErrFutureRev},
		{read, nil},
	} {
		_, err := client.Do(t.Context(), tc.op)
		require.Equal(t, tc.want, err, "request %d", i)
	}
}

// etcd's client repeats a request that ends with the status Canceled.
func TestIntercept_LostAnswerLeavesNothingToARetry(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		f, opts := fault.Intercept()
		client, _ := b.Client("client", opts...)
		f.LoseAnswer(fault.Txn, 1, context.Canceled)
		absent := clientv3.Compare(clientv3.Version("key"), "=", 0)
		resp, err := client.Txn(t.Context()).If(absent).Then(clientv3.OpPut("key", "")).Commit()
		require.NoError(t, err)
		require.False(t, resp.Succeeded)
	})
}
