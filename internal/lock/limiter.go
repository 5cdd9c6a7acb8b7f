package lock

import (
	"context"
	"sync"
	"time"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/lease"
	"example.com/etcd/concurrency/internal/retry"
)

const (
	// lostCallGap is the time between the calls on a lost session. It is only about a round trip, because a program
	// may try thousands of names before it replaces the session.
	lostCallGap = 2 * time.Millisecond
	// lostCallBurst is how many such calls at a time need no gap.
	lostCallBurst = 32
	// maxLostCallDelay bounds the delay of a call, however many goroutines share the session.
	maxLostCallDelay = 50 * time.Millisecond
)

// DelayIfLost limits the rate of calls on a session whose lease is lost. They fail without a request, so a loop
// that repeats them would take a whole processor, whereas upstream's round trips slow it down.
//
// It has to precede the call's other steps, so that neither other calls nor Close wait for the delay.
func (s *Session) DelayIfLost(ctx context.Context) {
	l := s.MustLease()
	if l.Lost().Err() == nil {
		return
	}
	contexts.MustExist(ctx)
	if ctx.Err() != nil || l.Err() != lease.ErrSessionExpired {
		return // the caller has given up or closed the client, so upstream sends no request either
	}

	delay := s.lostCalls.reserve()
	if deadline, ok := ctx.Deadline(); ok {
		delay = min(delay, time.Until(deadline)/2) // a timeout would hide that the session is lost
	}
	retry.Sleep(ctx, delay)
}

// A limiter spaces out the calls on a lost session. The zero value allows a full burst.
type limiter struct {
	mu   sync.Mutex
	turn time.Time // of the latest call; the further in the past, the more of the burst is left
}

// reserve returns how long a new call has to wait for its turn.
func (l *limiter) reserve() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()

	now := time.Now()
	latest := max(l.turn.Sub(now), -lostCallBurst*lostCallGap)
	next := min(latest+lostCallGap, maxLostCallDelay)
	l.turn = now.Add(next)
	return max(next, 0)
}
