package main

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/examples/internal/service"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

func TestPool_AThousandJobs(t *testing.T) {
	testsize.Large(t)
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		admin, _ := etcd.Client()
		want := map[string]string{}
		for i := range 1000 {
			job := strconv.Itoa(i)
			want[job] = "result of " + job
			_, err := admin.Put(t.Context(), jobPrefix+job, job)
			require.NoError(t, err)
		}

		store := &fencedStore{tokens: map[string]int64{}, results: map[string]string{}}
		var runs atomic.Int64
		process := func(ctx context.Context, input string) (string, error) {
			runs.Add(1)
			return "result of " + input, service.Sleep(ctx, 50*time.Millisecond)
		}

		// Two workers need 25 s, unless they wait for each other.
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		var workers sync.WaitGroup
		for range 2 {
			client, _ := etcd.Client()
			locks := concurrency.NewLocks(client)
			defer service.Close(locks)
			workers.Go(func() { pool{client, locks, store, process}.work(ctx) })
		}
		workers.Wait()

		require.EqualValues(t, len(want), runs.Load())
		require.Equal(t, want, store.results)
		require.Empty(t, etcdtest.Keys(t, admin, ""), "jobs or locks are left")
	})
}
