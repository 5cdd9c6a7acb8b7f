package bench

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"example.com/etcd/concurrency/internal/etcdtest"
)

// each runs a sub-benchmark named key=value for each value.
func each[T int | string | time.Duration](b *testing.B, key string, values []T, f func(*testing.B, T)) {
	for _, v := range values {
		b.Run(fmt.Sprintf("%s=%v", key, v), func(b *testing.B) { f(b, v) })
	}
}

// compare runs a sub-benchmark for each library, in random order, so that none is always first.
func compare[L fmt.Stringer](b *testing.B, libs []L, f func(*testing.B, L)) {
	for _, i := range rand.Perm(len(libs)) {
		b.Run("lib="+libs[i].String(), func(b *testing.B) { f(b, libs[i]) })
	}
}

// An operation is called concurrently, with the number of the calling goroutine.
type operation func(worker int) error

// concurrently calls op once in each goroutine.
func concurrently(b *testing.B, workers int, op operation) {
	var g errgroup.Group
	for i := range workers {
		g.Go(func() error { return op(i) })
	}
	require.NoError(b, g.Wait())
}

// repeat calls op in each goroutine until d has passed, and returns the latencies. It waits for the
// calls in flight, so that one that starves counts in full.
func repeat(b *testing.B, workers int, d time.Duration, op operation) []time.Duration {
	latencies := make([][]time.Duration, workers)
	end := time.Now().Add(d)
	concurrently(b, workers, func(i int) error {
		for {
			start := time.Now()
			err := op(i)
			latencies[i] = append(latencies[i], time.Since(start))
			if err != nil || time.Now().After(end) {
				return err
			}
		}
	})
	return slices.Concat(latencies...)
}

// throughput warms up connections and sessions, and then measures op.
func (c cluster) throughput(b *testing.B, workers int, op operation) {
	repeat(b, min(workers, 256), *window/10, op)
	if c.user != "" {
		etcdtest.Settle() // a new session logs in for its renewals in the background
	}
	c.measure(b, workers, op)
}

// measure reports the rate, latency and cost of op.
func (c cluster) measure(b *testing.B, workers int, op operation) {
	defer c.reset(b)
	runtime.GC()
	defer c.profile(b)()
	index, server, client := c.raftIndex(b), c.usage(b), usage()
	var latencies []time.Duration
	for b.Loop() {
		latencies = append(latencies, repeat(b, workers, *window, op)...)
	}
	clientAfter, serverAfter := usage(), c.usage(b)

	slices.Sort(latencies)
	ops := float64(len(latencies))
	b.ReportMetric(0, "ns/op") // suppresses the duration of the window
	b.ReportMetric(ops/b.Elapsed().Seconds(), "ops/s")
	b.ReportMetric(float64(latencies[len(latencies)*99/100]), "p99-ns")
	b.ReportMetric(float64(clientAfter.CPU-client.CPU)/ops, "client-ns/op")
	b.ReportMetric(float64(clientAfter.Allocs-client.Allocs)/ops, "mallocs/op")
	if entries := c.raftIndex(b) - index; entries > 0 { // none with ZooKeeper and Redis
		b.ReportMetric(float64(entries)/ops, "entries/op")
		b.ReportMetric(float64(serverAfter.CPU-server.CPU)/ops, "server-ns/op")
	}
}

// profile starts the CPU profiles that -profiles asks for.
func (c cluster) profile(b *testing.B) (stop func()) {
	if *profiles == "" {
		return func() {}
	}
	var self Host
	require.NoError(b, self.StartProfile(struct{}{}, nil))
	require.NoError(b, c.host.Call("Host.StartProfile", struct{}{}, nil))
	return func() {
		file := filepath.Join(*profiles, strings.NewReplacer("Benchmark", "", "/", "_", "=", "-").Replace(b.Name()))
		require.NoError(b, self.StopProfile(file+".client.pprof", nil))
		require.NoError(b, c.host.Call("Host.StopProfile", file+".server.pprof", nil))
	}
}
