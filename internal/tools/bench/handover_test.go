package bench

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
)

var nearAndFar = []time.Duration{0, 5 * time.Millisecond}

// BenchmarkHandOver lets clients contend for one lock. Writes to other keys matter because etcd
// serves a watch that starts at a past revision up to 100 ms late.
func BenchmarkHandOver(b *testing.B) {
	c := startCluster(b, single)
	lockers := andLocks(upstreamLock, mutexLock)
	b.Run("store=quiet", func(b *testing.B) {
		each(b, "rtt", nearAndFar, func(b *testing.B, rtt time.Duration) {
			handOvers(b, c.withRTT(rtt), []int{2, 16}, lockers)
		})
	})
	b.Run("store=busy", func(b *testing.B) {
		keepBusy(b, c)
		b.Run("rtt=0s", func(b *testing.B) { handOvers(b, c, []int{2}, lockers) })
	})
}

// BenchmarkElection lets candidates resign as soon as they lead.
func BenchmarkElection(b *testing.B) {
	c := startCluster(b, single)
	handOvers(b, c, []int{1, 4}, []locker{leadership(theirs), leadership(ours)})
}

// BenchmarkOneProcess lets the goroutines of one process contend for one lock. With upstream's
// package they exclude each other only if they have different sessions.
func BenchmarkOneProcess(b *testing.B) {
	c := startCluster(b, single)
	each(b, "goroutines", []int{16}, func(b *testing.B, n int) {
		compare(b, andLocks(sessionPerLock, localMutexDo), func(b *testing.B, l locker) {
			lock := l.connect(b, c)
			c.throughput(b, n, func(int) error { return lock(b.Context(), "lock", func() {}) })
		})
	})
}

// handOvers also reports how often the holder changes. That is less than ops/s for a lock without a
// queue, which the last holder often gets again.
func handOvers(b *testing.B, c cluster, clients []int, lockers []locker) {
	each(b, "clients", clients, func(b *testing.B, n int) {
		compare(b, lockers, func(b *testing.B, l locker) {
			locks := make([]lockFunc, scaled(n))
			for i := range locks {
				locks[i] = l.connect(b, c)
			}
			var holder, changes atomic.Int64
			op := func(i int) error {
				return locks[i](b.Context(), "lock", func() {
					if holder.Swap(int64(i)) != int64(i) {
						changes.Add(1)
					}
				})
			}
			concurrently(b, len(locks), op) // warms up
			changes.Store(0)
			elapsed := c.measure(b, len(locks), op)
			b.ReportMetric(float64(changes.Load())/elapsed.Seconds(), "handovers/s")
		})
	})
}

// keepBusy writes an unrelated key 500 times a second until the benchmark ends.
func keepBusy(b *testing.B, c cluster) {
	ctx := b.Context()
	writer := etcdtest.Go(func() (err error) {
		for tick := time.Tick(2 * time.Millisecond); err == nil && ctx.Err() == nil; <-tick {
			_, err = c.admin.Put(context.WithoutCancel(ctx), "unrelated", "")
		}
		return err
	})
	b.Cleanup(func() { require.NoError(b, writer.Wait(b)) })
}

// BenchmarkScaleQueue measures how fast a long queue drains.
func BenchmarkScaleQueue(b *testing.B) {
	c := startCluster(b, single)
	each(b, "waiters", []int{100, 1000}, func(b *testing.B, n int) {
		compare(b, libraries, func(b *testing.B, lib library) {
			defer c.reset(b)
			client, ctx := c.client(b), b.Context()
			for b.Loop() {
				b.StopTimer()
				holder := lib.session(b, client).mutex("lock")
				require.NoError(b, holder.Lock(ctx))
				waiters := make([]*etcdtest.Call, scaled(n))
				for i := range waiters {
					m := lib.session(b, client).mutex("lock")
					waiters[i] = etcdtest.Go(func() error { return hold(ctx, m, func() {}) })
					if i%100 == 0 { // etcd sorts the queue for each join, so too many at once time out
						etcdtest.WaitKeys(b, c.admin, "lock/", i+2)
					}
				}
				etcdtest.WaitKeys(b, c.admin, "lock/", len(waiters)+1)
				etcdtest.Settle()
				b.StartTimer()
				require.NoError(b, holder.Unlock(ctx))
				for _, w := range waiters {
					require.NoError(b, w.Wait(b))
				}
			}
			b.ReportMetric(float64(b.N*scaled(n))/b.Elapsed().Seconds(), "handovers/s")
		})
	})
}
