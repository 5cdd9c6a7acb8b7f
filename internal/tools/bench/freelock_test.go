package bench

import (
	"strconv"
	"sync/atomic"
	"testing"
	"time"
)

// BenchmarkFreeLock is the ordinary workload: the goroutines of one process lock a new name each time.
func BenchmarkFreeLock(b *testing.B) {
	type series struct {
		rtt        time.Duration
		goroutines []int
		lockers    []locker
	}
	var (
		all    = andLocks(upstreamLock, mutexLock, mutexDo, localMutexDo, sessionPerLock)
		shared = andLocks(upstreamLock, mutexLock, mutexDo, localMutexDo)
		pair   = andLocks(upstreamLock)
		fine   = []int{1, 4, 8, 16, 64, 256, 1024}
		coarse = []int{1, 16, 256, 1024}
	)
	for _, group := range []struct {
		setup  Setup
		series []series
	}{
		{single, []series{{0, fine, all}, {time.Millisecond, coarse, pair}, {20 * time.Millisecond, coarse, pair}}},
		{durable, []series{{0, fine, all}, {time.Millisecond, coarse, pair}, {20 * time.Millisecond, coarse, pair}}},
		{password, []series{{0, []int{1, 16, 256}, shared}}},
	} {
		b.Run("cluster="+group.setup.Name, func(b *testing.B) {
			c := startCluster(b, group.setup)
			for _, s := range group.series {
				b.Run("rtt="+s.rtt.String(), func(b *testing.B) {
					freeLocks(b, c.withRTT(s.rtt), s.goroutines, s.lockers)
				})
			}
		})
	}
}

// warmUpLocks is enough for a session to switch to short joins, as the sessions of a service soon do.
const warmUpLocks = 256

func freeLocks(b *testing.B, c cluster, goroutines []int, lockers []locker) {
	each(b, "goroutines", goroutines, func(b *testing.B, n int) {
		alternate(b, c, scaled(n), lockers, func(b *testing.B, l locker) operation {
			op := lockNewName(b, l.connect(b, c))
			concurrently(b, scaled(warmUpLocks), op)
			return op
		})
	})
}

func lockNewName(b *testing.B, lock lockFunc) operation {
	return func(int) error { return lock(b.Context(), newName(), func() {}) }
}

var lastName atomic.Int64

func newName() string { return "order-" + strconv.FormatInt(lastName.Add(1), 10) }
