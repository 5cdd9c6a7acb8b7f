package bench

import (
	"context"
	"maps"
	"runtime"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// liveMemory returns the size of the reachable heap and of all stacks, once background work such as
// starting a holder's watch is done.
func liveMemory() (heap, stacks float64) {
	etcdtest.Settle()
	runtime.GC()
	runtime.GC() // empties sync.Pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc), float64(m.StackInuse)
}

// An acquireFunc acquires a lock and returns its context.
type acquireFunc func(name string) (held context.Context, release func(context.Context) error)

var holders = map[string]func(*testing.B, cluster) acquireFunc{
	"Mutex": func(b *testing.B, c cluster) acquireFunc { return holdMutex(b, c.client(b)) },
	"namespaced": func(b *testing.B, c cluster) acquireFunc {
		client := c.client(b)
		client.KV, client.Watcher = namespace.NewKV(client.KV, "app/"), namespace.NewWatcher(client.Watcher, "app/")
		return holdMutex(b, client)
	},
	"wrapped": func(b *testing.B, c cluster) acquireFunc {
		client := c.client(b)
		client.Watcher = struct{ clientv3.Watcher }{client.Watcher}
		return holdMutex(b, client)
	},
}

func holdMutex(b *testing.B, client *clientv3.Client) acquireFunc {
	s := newSession(b, client)
	return func(name string) (context.Context, func(context.Context) error) {
		m := concurrency.NewMutex(s, name)
		require.NoError(b, m.Lock(b.Context()))
		return m.Ctx(), m.Unlock
	}
}

// BenchmarkScaleHeld reports the size of a held lock whose context is in use.
func BenchmarkScaleHeld(b *testing.B) {
	each(b, "locks", []int{2000}, func(b *testing.B, n int) {
		each(b, "lib", slices.Sorted(maps.Keys(holders)), func(b *testing.B, lib string) {
			acquire := holders[lib](b, startCluster(b, single))
			heap, stacks := liveMemory()
			goroutines := runtime.NumGoroutine()
			var releases []func(context.Context) error
			for b.Loop() {
				for range scaled(n) {
					ctx, release := acquire(newName())
					require.NotNil(b, ctx.Done())
					releases = append(releases, release)
				}
			}
			heapAfter, stacksAfter := liveMemory()
			held := float64(len(releases))
			b.ReportMetric((heapAfter-heap+stacksAfter-stacks)/held, "B/lock")
			b.ReportMetric(float64(runtime.NumGoroutine()-goroutines)/held, "goroutines/lock")
			for _, release := range releases {
				require.NoError(b, release(b.Context()))
			}
		})
	})
}

// BenchmarkScaleNames reports the heap of the process after it has locked many names once each.
func BenchmarkScaleNames(b *testing.B) {
	const workers = 500
	each(b, "names", []int{50_000, 1_000_000}, func(b *testing.B, n int) {
		compare(b, locksDo, func(b *testing.B, l locker) {
			op := lockNewName(b, l.connect(b, startCluster(b, single)))
			for b.Loop() {
				concurrently(b, workers, func(i int) error {
					for range scaled(n) / workers {
						if err := op(i); err != nil {
							return err
						}
					}
					return nil
				})
			}
			heap, _ := liveMemory()
			b.ReportMetric(heap, "heap-B")
		})
	})
}

// BenchmarkScaleBarrier reports the peak memory of a new server while the participants of a
// DoubleBarrier, each with its own session, all enter and then all leave.
func BenchmarkScaleBarrier(b *testing.B) {
	each(b, "participants", []int{2000}, func(b *testing.B, n int) {
		n = scaled(n)
		compare(b, libraries, func(b *testing.B, lib library) {
			c := startCluster(b, single)
			client := c.client(b)
			enter, leave := make([]func() error, n), make([]func() error, n)
			for i := range n {
				enter[i], leave[i] = lib.session(b, client).barrier(b.Context(), "barrier", n)
			}
			defer c.profile(b)()
			// The others would wait forever for a participant that has failed.
			abortOn := func(err error) error {
				if err != nil {
					b.Error(err)
					client.Close()
				}
				return err
			}
			for b.Loop() {
				concurrently(b, n, func(i int) error { return abortOn(enter[i]()) })
				concurrently(b, n, func(i int) error { return abortOn(leave[i]()) })
			}
			b.ReportMetric(float64(c.usage(b).PeakMemory), "server-B")
		})
	})
}
