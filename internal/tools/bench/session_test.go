package bench

import "testing"

// BenchmarkSessionPerLock is the commonest program: it opens a session, takes and releases a lock with a new name,
// and closes the session. The goroutines share a client.
func BenchmarkSessionPerLock(b *testing.B) {
	c := startCluster(b, single)
	lockers := []locker{ownSession("upstream", theirs), ownSession("Mutex.Lock", ours)}
	each(b, "goroutines", []int{1, 4, 16, 64, 256}, func(b *testing.B, n int) {
		alternate(b, c, scaled(n), lockers, func(b *testing.B, l locker) operation {
			return lockNewName(b, l.connect(b, c))
		})
	})
}
