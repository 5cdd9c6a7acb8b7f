package lock

import (
	"context"
	"time"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/lease"
	"example.com/etcd/concurrency/internal/retry"
)

const (
	// lostCallDelay is only about a round trip, because a program may try thousands of names before it replaces the session.
	lostCallDelay = 2 * time.Millisecond
	// promptLostCalls is how many calls on a lost session are not yet taken for a loop.
	promptLostCalls = 32
)

// DelayIfLost slows down the calls on a session whose lease is lost. They fail without a request, so a loop
// that repeats them would take a whole processor, whereas upstream's round trips slow it down.
//
// The delay has to follow all other steps of the call. Then neither other calls nor Close wait for it, and a
// deadline that passes meanwhile does not hide the loss.
func (s *Session) DelayIfLost(ctx context.Context) (delay func()) {
	l := s.Lease()
	expired := l.Lost().Err() != nil && l.Err() == lease.ErrSessionExpired // on a closed client, upstream sends no request either
	if !expired {
		return func() {}
	}

	contexts.MustExist(ctx)
	calls := s.lostCalls.Add(1)
	if calls <= promptLostCalls {
		return func() {}
	}
	return func() { retry.Sleep(ctx, lostCallDelay) }
}
