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

// warmUp opens connections and sessions, and returns the median latency of op.
func (c cluster) warmUp(b *testing.B, workers int, op operation) time.Duration {
	latencies := repeat(b, workers, *window/10, op)
	if c.user != "" {
		etcdtest.Settle() // a new session logs in for its renewals in the background
	}
	return percentile(latencies, 50)
}

func percentile(latencies []time.Duration, p int) time.Duration {
	slices.Sort(latencies)
	return latencies[len(latencies)*p/100]
}

// throughput warms up, and then measures op.
func (c cluster) throughput(b *testing.B, workers int, op operation) {
	c.warmUp(b, workers, op)
	c.measure(b, workers, op)
}

// measure reports the rate, latency and cost of op, and returns how long it has run.
func (c cluster) measure(b *testing.B, workers int, op operation) time.Duration {
	defer c.reset(b)
	runtime.GC()
	defer c.profile(b)()
	var t tally
	t.run(b, c, workers, *window, op)
	t.report(b)
	return t.elapsed
}

// alternate measures libraries in short turns, because the speed of a shared machine changes more
// from one second to the next than they differ. It doesn't suit contended workloads, whose queues
// take time to build up.
func alternate[L fmt.Stringer](b *testing.B, c cluster, workers int, libs []L, prepare func(*testing.B, L) operation) {
	if *profiles != "" { // a profile covers one library
		compare(b, libs, func(b *testing.B, lib L) { c.throughput(b, workers, prepare(b, lib)) })
		return
	}
	defer c.reset(b)
	ops, tallies := make([]operation, len(libs)), make([]tally, len(libs))
	for i, lib := range libs {
		ops[i] = prepare(b, lib)
		c.warmUp(b, workers, ops[i])
	}
	// Each goroutine should make several calls in a turn.
	turn := max(10*time.Millisecond, 3*c.warmUp(b, workers, ops[0]))
	turns := max(*window/turn, 1)
	for range turns {
		for _, i := range rand.Perm(len(libs)) {
			tallies[i].run(b, c, workers, *window/turns, ops[i])
		}
	}
	for i, lib := range libs {
		b.Run("lib="+lib.String(), tallies[i].report)
	}
}

// A tally adds up the runs of one operation.
type tally struct {
	latencies                     []time.Duration
	elapsed, clientCPU, serverCPU time.Duration
	allocs, entries               uint64
}

func (t *tally) run(b *testing.B, c cluster, workers int, d time.Duration, op operation) {
	index, server, client := c.raftIndex(b), c.usage(b), usage()
	start := time.Now()
	latencies := repeat(b, workers, d, op)
	t.elapsed += time.Since(start)
	clientAfter := usage()
	t.clientCPU += clientAfter.CPU - client.CPU
	t.allocs += clientAfter.Allocs - client.Allocs
	t.serverCPU += c.usage(b).CPU - server.CPU
	t.entries += c.raftIndex(b) - index
	t.latencies = append(t.latencies, latencies...)
}

func (t *tally) report(b *testing.B) {
	ops := float64(len(t.latencies))
	b.ReportMetric(0, "ns/op") // suppresses the duration of the window
	b.ReportMetric(ops/t.elapsed.Seconds(), "ops/s")
	b.ReportMetric(float64(percentile(t.latencies, 99)), "p99-ns")
	b.ReportMetric(float64(t.clientCPU)/ops, "client-ns/op")
	b.ReportMetric(float64(t.allocs)/ops, "mallocs/op")
	if t.entries > 0 { // none with ZooKeeper and Redis
		b.ReportMetric(float64(t.entries)/ops, "entries/op")
		b.ReportMetric(float64(t.serverCPU)/ops, "server-ns/op")
	}
}

// profile starts the CPU profiles that -profiles asks for.
func (c cluster) profile(b *testing.B) (stop func()) { return c.profileAs(b, b.Name()) }

func (c cluster) profileAs(b *testing.B, name string) (stop func()) {
	if *profiles == "" {
		return func() {}
	}
	var self Host
	require.NoError(b, self.StartProfile(struct{}{}, nil))
	require.NoError(b, c.host.Call("Host.StartProfile", struct{}{}, nil))
	return func() {
		file := filepath.Join(*profiles, strings.NewReplacer("Benchmark", "", "/", "_", " ", "_", "=", "-").Replace(name))
		require.NoError(b, self.StopProfile(file+".client.pprof", nil))
		require.NoError(b, c.host.Call("Host.StopProfile", file+".server.pprof", nil))
	}
}
