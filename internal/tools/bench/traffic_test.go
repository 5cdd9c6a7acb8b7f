package bench

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
)

// BenchmarkPopularNames lets the goroutines of one process choose among a few names, by Zipf's law.
func BenchmarkPopularNames(b *testing.B) {
	c := startCluster(b, single)
	for _, w := range []struct {
		names, goroutines int
		rtt               time.Duration
	}{
		{1, 16, 5 * time.Millisecond},
		{1000, 64, time.Millisecond},
	} {
		b.Run(fmt.Sprintf("names=%d/rtt=%v/goroutines=%d", w.names, w.rtt, w.goroutines), func(b *testing.B) {
			compare(b, andLocks(inTurns(upstreamLock), inTurns(mutexLock)), func(b *testing.B, l locker) {
				defer c.reset(b)
				lock, names := l.connect(b, c.withRTT(w.rtt)), make([]*rand.Zipf, scaled(w.goroutines))
				for i := range names {
					names[i] = rand.NewZipf(rand.New(rand.NewPCG(uint64(i), 0)), 1.01, 1, uint64(w.names-1))
				}
				c.sustain(b, len(names), func(i int) error {
					return lock(b.Context(), "product-"+strconv.FormatUint(names[i].Uint64(), 10), func() {})
				})
			})
		})
	}
}

// inTurns adds a sync.Mutex for each name, because a Mutex does not exclude the goroutines of its session.
func inTurns(l locker) locker {
	return locker{l.name, func(b *testing.B, c cluster) lockFunc {
		lock := l.connect(b, c)
		var mutexes sync.Map
		return func(ctx context.Context, name string, work func()) error {
			stored, _ := mutexes.LoadOrStore(name, new(sync.Mutex))
			mu := stored.(*sync.Mutex)
			mu.Lock()
			defer mu.Unlock()
			return lock(ctx, name, work)
		}
	}}
}

// BenchmarkRole locks new names as a user other than root, while many locks are held. For each put, etcd then checks the
// permission for all keys of the lease.
func BenchmarkRole(b *testing.B) {
	c := startCluster(b, password)
	for _, w := range []struct {
		held, goroutines int
		work             time.Duration
	}{
		{1000, 16, 0},
		{0, 1024, 100 * time.Millisecond},
	} {
		b.Run(fmt.Sprintf("held=%d/work=%v/goroutines=%d", w.held, w.work, w.goroutines), func(b *testing.B) {
			compare(b, andLocks(sessionPerLock), func(b *testing.B, l locker) {
				defer c.reset(b)
				lock := l.connect(b, c)
				defer holdOthers(b, lock, scaled(w.held))()
				c.sustain(b, scaled(w.goroutines), func(int) error {
					return lock(b.Context(), newName(), func() { time.Sleep(w.work) })
				})
			})
		})
	}
}

// holdOthers holds n locks until release is called.
func holdOthers(b *testing.B, lock lockFunc, n int) (release func()) {
	var holders errgroup.Group
	var waiting sync.WaitGroup
	released := make(chan struct{})
	waiting.Add(n)
	for range n {
		holders.Go(func() error {
			done := sync.OnceFunc(waiting.Done)
			defer done()
			return lock(b.Context(), newName(), func() {
				done()
				<-released
			})
		})
	}
	waiting.Wait()
	return func() {
		close(released)
		require.NoError(b, holders.Wait())
	}
}

// sustain measures op for two and a half windows, because a single call may take a good part of one.
func (c cluster) sustain(b *testing.B, workers int, op operation) {
	c.warmUp(b, workers, op)
	runtime.GC()
	defer c.profile(b)()
	var t tally
	t.run(b, c, workers, *window*5/2, op)
	t.report(b)
}
