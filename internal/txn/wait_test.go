package txn

import (
	"context"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	v3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/retry"
	"example.com/etcd/concurrency/internal/watch"
)

// silentStore is a KV whose only key changes at a time. A comparison is true up to then.
type silentStore struct {
	v3.KV
	changes time.Time
}

func (s silentStore) rev() int64 {
	if time.Now().Before(s.changes) {
		return 7
	}
	return 8
}

func (s silentStore) Get(_ context.Context, key string, _ ...v3.OpOption) (*v3.GetResponse, error) {
	kv := &mvccpb.KeyValue{Key: []byte(key), ModRevision: s.rev()}
	return &v3.GetResponse{Header: &pb.ResponseHeader{Revision: s.rev()}, Kvs: []*mvccpb.KeyValue{kv}}, nil
}

func (s silentStore) Txn(context.Context) v3.Txn { return silentTxn{s} }

type silentTxn struct{ silentStore }

func (s silentTxn) If(...v3.Cmp) v3.Txn  { return s }
func (s silentTxn) Then(...v3.Op) v3.Txn { return s }
func (s silentTxn) Else(...v3.Op) v3.Txn { return s }

func (s silentTxn) Commit() (*v3.TxnResponse, error) {
	read := &pb.RangeResponse{Count: 1, Kvs: []*mvccpb.KeyValue{{ModRevision: s.rev()}}}
	return &v3.TxnResponse{
		Header: &pb.ResponseHeader{Revision: s.rev()}, Succeeded: s.rev() == 7,
		Responses: []*pb.ResponseOp{{Response: &pb.ResponseOp_ResponseRange{ResponseRange: read}}},
	}, nil
}

// A silent member delays a transaction for no longer than the failover timeout.
func TestSilenceEndsABlockedTransactionsWatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		c := v3.NewCtxClient(ctx)
		c.Watcher = silentWatcher{}
		begin := time.Now()
		c.KV = silentStore{changes: begin.Add(time.Second)}
		attempts := 0
		_, err := Run(c, func(s *Attempt) error {
			if attempts++; s.Rev("key") == 7 {
				s.Retry()
			}
			return nil
		}, Options{
			Level: Serializable, Ctx: ctx, FailoverTimeout: time.Minute,
			Watches: watch.NewWatches(c, retry.NewClient(c)), Conn: retry.NewClient(c), Contention: &Contention{},
		})
		require.NoError(t, err)
		require.Equal(t, 2, attempts)
		require.LessOrEqual(t, time.Since(begin), time.Minute)
	})
}

// silentWatcher is a Watcher whose watches begin and then say nothing.
type silentWatcher struct{ v3.Watcher }

func (silentWatcher) Watch(ctx context.Context, _ string, _ ...v3.OpOption) v3.WatchChan {
	events := make(chan v3.WatchResponse, 1)
	events <- v3.WatchResponse{Header: &pb.ResponseHeader{Revision: 7}, Created: true}
	context.AfterFunc(ctx, func() { close(events) })
	return events
}

// Each of two watches delivers what has happened to its own part. The other part may have changed before.
func TestEventsOfOneOfSeveralWatchesAreNoSnapshot(t *testing.T) {
	deletion := &v3.Event{Type: v3.EventTypeDelete, Kv: &mvccpb.KeyValue{Key: []byte("a"), ModRevision: 9}}
	resp := watch.Response{Header: &pb.ResponseHeader{Revision: 9}, Events: []*v3.Event{deletion}}
	for n, whole := range map[int]bool{1: true, 2: false} {
		a := &Attempt{options: Options{Level: Serializable, SeesDeletion: true}, reads: newCache()}
		watched := []query{{begin: "a"}, {begin: "b"}}
		w := &waiter{Attempt: a, watched: watched[:n], rev: 5}
		next, changed, err := w.handle(resp)
		require.NoError(t, err)
		require.True(t, changed)
		require.Equal(t, whole, next.header != nil)
		if kv, known := next.known.get("a"); whole {
			require.True(t, known)
			require.Nil(t, kv)
			require.EqualValues(t, 9, next.header.Revision)
		}
		w.rev = 9
		_, changed, err = w.handle(resp)
		require.NoError(t, err)
		require.False(t, changed, "a member that lags behind delivers what was read already")
	}
}

// A backup is older than the store that it replaces. So its revisions rise again to those that clients have
// seen.
func TestRetryAfterAnOlderBackupWasRestored(t *testing.T) {
	var dir string
	cluster := etcdtest.New(t, etcdtest.Config(func(_ int, cfg *embed.Config) { dir = cfg.Dir }))
	c, ctx, backup := cluster.Client(t), t.Context(), t.TempDir()
	put := func(key, value string) {
		_, err := c.Put(ctx, key, value)
		require.NoError(t, err)
	}
	put("a", "old")
	cluster.Stop(0)
	require.NoError(t, os.CopyFS(backup, os.DirFS(dir)))
	require.NoError(t, cluster.Restart(0))
	for range 10 {
		put("b", "")
	}
	var attempts atomic.Int64
	call := etcdtest.Go(func() error {
		_, err := Run(c, func(a *Attempt) error {
			attempts.Add(1)
			if a.Get("a") == "old" {
				a.Retry()
			}
			return nil
		}, Options{Level: Serializable, Ctx: ctx, FailoverTimeout: time.Second, Watches: watch.NewWatches(c, retry.NewClient(c)), Conn: retry.NewClient(c), Contention: &Contention{}})
		return err
	})
	cluster.WaitWatchers(t, 1)
	cluster.Stop(0)
	require.NoError(t, os.RemoveAll(dir))
	require.NoError(t, os.CopyFS(dir, os.DirFS(backup)))
	require.NoError(t, cluster.Restart(0))
	etcdtest.Eventually(t, func() bool { return attempts.Load() == 2 }, "it reads again")
	put("a", "new")
	require.NoError(t, call.Wait(t))
}

func TestASnapshotThatTheStoreDoesNotHaveAnyMore(t *testing.T) {
	cluster := etcdtest.New(t)
	c, attempts := cluster.Client(t), 0
	_, err := Run(c, func(a *Attempt) error {
		if attempts++; attempts == 1 {
			a.snapshot = stateAt(1000, "a") // that of the store before an older backup was restored
		}
		require.Equal(t, attempts == 1, a.Get("a") == "old")
		a.Get("b")
		return nil
	}, Options{Level: Serializable, Ctx: t.Context(), FailoverTimeout: time.Second, Conn: retry.NewClient(c), Contention: &Contention{}})
	require.NoError(t, err)
	require.Equal(t, 2, attempts)
}
