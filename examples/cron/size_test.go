package main

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

// No run is skipped or repeated, although the leader changes after every hundredth.
func TestCron_AThousandRuns(t *testing.T) {
	testsize.Large(t)
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()

		var mu sync.Mutex
		var runs []time.Time
		tokens := map[int64]bool{}
		record := func(token int64, due time.Time) int {
			mu.Lock()
			defer mu.Unlock()
			runs, tokens[token] = append(runs, due), true
			return len(runs)
		}
		c := cron{time.Second, nil, func(ctx context.Context, leader *concurrency.Election, due time.Time) error {
			switch n := record(leader.Rev(), due); {
			case n == 1000:
				cancel()
			case n%100 == 0:
				return leader.Resign(context.WithoutCancel(ctx))
			}
			return nil
		}}

		var replicas sync.WaitGroup
		for range 3 {
			client, _ := etcd.Client()
			replicas.Go(func() {
				assert.ErrorIs(t, concurrency.RunLeader(ctx, client, "leader", "", c.lead, restart), context.Canceled)
			})
		}
		replicas.Wait()

		require.Len(t, runs, 1000)
		require.Len(t, tokens, 10)
		for i, due := range runs {
			require.Equal(t, time.Duration(i)*time.Second, due.Sub(runs[0]))
		}
	})
}
