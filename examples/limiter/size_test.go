package main

import (
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

// Two replicas get 500 requests in each of two seconds. They use up both limits, and exceed neither.
func TestLimiter_AThousandRequests(t *testing.T) {
	testsize.Large(t)
	const inFlight, perSecond, burst = 10, 100, 500
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		var running, served atomic.Int64
		var full atomic.Bool
		backend := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			n := running.Add(1)
			defer running.Add(-1)
			assert.LessOrEqual(t, n, int64(inFlight))
			if n == inFlight {
				full.Store(true)
			}
			time.Sleep(200 * time.Millisecond)
			served.Add(1)
		})
		var replicas [2]http.Handler
		for i := range replicas {
			l, network := newLimiter(t, etcd, inFlight)
			network.SetLatency(time.Millisecond)
			l.perSecond = perSecond
			replicas[i] = l.limit(backend)
		}

		var requests sync.WaitGroup
		var statuses [2][burst]int
		for second := range statuses {
			time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(time.Second)))
			for i := range burst {
				requests.Go(func() { statuses[second][i] = get(replicas[i%2]) })
			}
		}
		requests.Wait()

		for second := range statuses {
			counts := map[int]int{}
			for _, status := range statuses[second] {
				counts[status]++
			}
			require.Equal(t, map[int]int{http.StatusOK: perSecond, http.StatusTooManyRequests: burst - perSecond}, counts)
		}
		require.EqualValues(t, 2*perSecond, served.Load())
		require.True(t, full.Load(), "some permits were never used")
	})
}
