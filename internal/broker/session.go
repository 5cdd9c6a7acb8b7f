package broker

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"example.com/etcd/concurrency/internal/lock"
)

// A session is a session of a pool, with a count of its users.
type session struct {
	*lock.Session
	opened  time.Time
	users   sync.WaitGroup // places, held or not, and requests that have no place
	load    atomic.Int64   // their number
	lastUse atomic.Int64   // when the latest one was done, as a duration since opened
	lent    atomic.Bool    // the program has it, and may hold other locks with it
}

func (s *session) use() {
	s.users.Add(1)
	s.load.Add(1)
}

func (s *session) unuse() {
	s.lastUse.Store(int64(time.Since(s.opened)))
	s.load.Add(-1)
	s.users.Done()
}

func (s *session) alive() bool { return s.Lease().Ctx().Err() == nil }

// awaitIdle waits until the session has been unused for d. It returns false if the session or ctx ends first.
func (s *session) awaitIdle(ctx context.Context, d time.Duration) bool {
	for left := d; left > 0; {
		select {
		case <-time.After(left):
		case <-s.Lease().Done():
			return false
		case <-ctx.Done():
			return false
		}
		left = d
		if s.load.Load() == 0 {
			left -= time.Since(s.opened) - time.Duration(s.lastUse.Load())
		}
	}
	return true
}
