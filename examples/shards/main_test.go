package main

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
)

// A fleet is a set of replicas. It fails the test if two of them work on one shard.
type fleet struct {
	t        *testing.T
	etcd     *concurrencytest.Server
	networks []*concurrencytest.Network
	stops    []context.CancelFunc
	slow     atomic.Int64         // the shard, from 1, whose worker takes 20 s to stop
	workers  [shards]atomic.Int64 // the number of the replica, from 1
	starts   atomic.Int64
	messages atomic.Int64
}

func (f *fleet) Write(message []byte) (int, error) {
	f.messages.Add(1)
	return len(message), nil
}

func (f *fleet) add() {
	client, network := f.etcd.Client()
	f.networks = append(f.networks, network)
	number := int64(len(f.networks))
	identity := fmt.Sprint("replica-", number)
	locks := concurrency.NewLocks(client,
		concurrency.WithTTL(10), concurrency.WithSafetyMargin(2*time.Second), concurrency.WithIdentity(identity))
	r := &replica{client: client, locks: locks, identity: identity, log: slog.New(slog.NewTextHandler(f, nil))}
	r.work = func(ctx context.Context, shard int, _ *concurrency.Held) error {
		assert.Zero(f.t, f.workers[shard].Swap(number), "shard %d has two workers", shard)
		f.starts.Add(1)
		<-ctx.Done()
		time.Sleep(500 * time.Millisecond) // to stop
		if f.slow.Load() == int64(shard+1) {
			time.Sleep(20 * time.Second)
		}
		f.workers[shard].Store(0)
		return ctx.Err()
	}
	var running sync.WaitGroup
	ctx, stop := context.WithCancel(f.t.Context())
	f.stops = append(f.stops, stop)
	running.Go(func() { r.run(ctx) })
	f.t.Cleanup(func() {
		running.Wait()
		_ = locks.Close(context.Background()) // fails for a replica that is cut off
	})
}

// requireLoads requires that the replicas work on so many shards each, in any order.
func (f *fleet) requireLoads(want ...int) {
	f.t.Helper()
	loads := make([]int, len(f.networks))
	for shard := range f.workers {
		number := f.workers[shard].Load()
		require.NotZero(f.t, number, "shard %d has no worker", shard)
		loads[number-1]++
	}
	require.ElementsMatch(f.t, want, loads)
}

func withFourReplicas(t *testing.T, test func(*testing.T, *fleet)) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		f := &fleet{t: t, etcd: etcd}
		for range 4 {
			f.add()
		}
		time.Sleep(5 * time.Second)
		f.requireLoads(50, 50, 50, 50)
		f.starts.Store(0)
		test(t, f)
	})
}

func TestShards_NewReplicaGetsItsShare(t *testing.T) {
	withFourReplicas(t, func(t *testing.T, f *fleet) {
		f.add()
		time.Sleep(3 * time.Second)
		f.requireLoads(40, 40, 40, 40, 40)
		require.Less(t, f.starts.Load(), int64(60), "40 shards have to move")
		require.Zero(t, f.messages.Load())
	})
}

func TestShards_OthersTakeOverAfterACrash(t *testing.T) {
	withFourReplicas(t, func(t *testing.T, f *fleet) {
		f.networks[0].Stall(time.Hour)
		time.Sleep(13 * time.Second)
		f.requireLoads(0, 66, 67, 67)
		require.Less(t, f.starts.Load(), int64(70), "50 shards have to move")
	})
}

func TestShards_SlowWorkerDelaysOnlyItsShardInAShutdown(t *testing.T) {
	withFourReplicas(t, func(t *testing.T, f *fleet) {
		leaving := f.workers[0].Load()
		f.slow.Store(1)
		f.stops[leaving-1]()
		time.Sleep(3 * time.Second)
		for shard := range f.workers {
			require.NotZero(t, f.workers[shard].Load(), "shard %d has no worker", shard)
		}
		require.Equal(t, leaving, f.workers[0].Load())
		time.Sleep(20 * time.Second)
		f.requireLoads(0, 66, 67, 67)
	})
}

func TestShards_OutageLogsOneMessageOnEachReplica(t *testing.T) {
	withFourReplicas(t, func(t *testing.T, f *fleet) {
		f.etcd.Restart(time.Minute)
		time.Sleep(30 * time.Second)
		f.requireLoads(50, 50, 50, 50)
		require.EqualValues(t, 4, f.messages.Load())
	})
}
