package sim

import (
	"context"
	"runtime"
	"runtime/debug"
	"testing"
	"testing/cryptotest"
	"time"
)

// makeReplayable removes two sources of chance from the whole process until the test ends: Raft
// draws its election timeouts from crypto/rand, and the garbage collector reorders goroutines.
func makeReplayable(t *testing.T, seed uint64) {
	cryptotest.SetGlobalRandom(t, seed)
	percent := debug.SetGCPercent(-1)
	limit := debug.SetMemoryLimit(4 << 30)
	t.Cleanup(func() {
		debug.SetGCPercent(percent)
		debug.SetMemoryLimit(limit)
	})
}

// collectGarbage runs the collector about every virtual minute until ctx is canceled. The odd
// interval avoids the instants at which other goroutines run.
func collectGarbage(ctx context.Context) {
	for tick := time.Tick(time.Minute + 123457*time.Nanosecond); ; {
		select {
		case <-tick:
			runtime.GC()
		case <-ctx.Done():
			return
		}
	}
}
