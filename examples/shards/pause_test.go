package main

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/examples/internal/service"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// The workers of all shards are paused between a read and a write.
func TestShards_PausedHolder(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		admin, _ := etcd.Client()
		histories := func() map[string]int {
			counts := map[string]int{}
			for _, kv := range etcdtest.Keys(t, admin, "history/") {
				counts[string(kv.Value)]++
			}
			return counts
		}

		pause, resume := context.WithCancel(t.Context())
		defer resume()
		client, network := etcd.Client()
		paused := &appender{client: client, identity: "a", beforeWrite: func() { <-pause.Done() }}
		paused.start(t)
		time.Sleep(time.Second)
		network.Stall(20 * time.Second)

		client, _ = etcd.Client()
		successor := &appender{client: client, identity: "b", beforeWrite: func() {}}
		successor.start(t)
		time.Sleep(5 * time.Second)
		require.Empty(t, histories(), "the successor waits until the lease has expired")
		time.Sleep(15 * time.Second)
		require.Equal(t, map[string]int{"b": shards}, histories())

		resume()
		time.Sleep(10 * time.Second)
		require.EqualValues(t, shards, paused.rejected.Load())
		require.Equal(t, map[string]int{"b": shards / 2, "ba": shards / 2}, histories(), "the paused replica gets its share back")
	})
}

// An appender is a replica that appends its identity to the history of each shard that it gets.
type appender struct {
	client      *clientv3.Client
	identity    string
	beforeWrite func()
	rejected    atomic.Int64 // writes
}

func (a *appender) start(t *testing.T) {
	locks := concurrency.NewLocks(a.client, concurrency.WithTTL(10), concurrency.WithIdentity(a.identity))
	r := &replica{client: a.client, locks: locks, identity: a.identity, log: slog.New(slog.DiscardHandler), work: a.work}
	var running sync.WaitGroup
	running.Go(func() { r.run(t.Context()) })
	t.Cleanup(func() {
		running.Wait()
		service.Close(locks)
	})
}

func (a *appender) work(ctx context.Context, shard int, held *concurrency.Held) error {
	key, guard := fmt.Sprint("history/", shard), held.IsOwner()
	current, err := a.client.Get(ctx, key)
	if err != nil {
		return err
	}
	history := a.identity
	if len(current.Kvs) > 0 {
		history = string(current.Kvs[0].Value) + history
	}

	a.beforeWrite()
	resp, err := a.client.Txn(context.WithoutCancel(ctx)).If(guard).Then(clientv3.OpPut(key, history)).Commit()
	if err != nil {
		return err
	}
	if !resp.Succeeded {
		a.rejected.Add(1)
	}

	<-ctx.Done()
	return nil
}
