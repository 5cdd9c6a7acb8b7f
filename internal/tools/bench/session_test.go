package bench

import (
	"testing"
	"time"
)

// BenchmarkSessionPerLock is the commonest program: it opens a session, takes and releases a lock with a new name,
// and closes the session. The goroutines share a client.
func BenchmarkSessionPerLock(b *testing.B) {
	sessionsPerLock(b, startCluster(b, single), 1, 4, 16, 64, 256)
}

// BenchmarkDurableSessionPerLock is the same on a cluster as in production.
func BenchmarkDurableSessionPerLock(b *testing.B) {
	sessionsPerLock(b, startCluster(b, durable).withRTT(time.Millisecond), 1, 4, 16)
}

func sessionsPerLock(b *testing.B, c cluster, goroutines ...int) {
	lockers := []locker{ownSession("upstream", theirs), ownSession("Mutex.Lock", ours)}
	each(b, "goroutines", goroutines, func(b *testing.B, n int) {
		alternate(b, c, scaled(n), lockers, func(b *testing.B, l locker) operation {
			return lockNewName(b, l.connect(b, c))
		})
	})
}
