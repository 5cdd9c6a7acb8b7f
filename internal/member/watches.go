package member

import (
	"context"
	"time"

	"google.golang.org/grpc/balancer"

	"example.com/etcd/concurrency/internal/retry"
)

// etcd's client resumes a watch at its last event. If that is compacted, the watch ends. If not, the new member
// reads all history since then, and stalls meanwhile. So a watch that a member has begun to serve is settled
// there: it stays behind when the client moves, and follows only if that member remains bad.

const (
	// checkEvery is the pause between two comparisons of a member that has only settled watches left.
	checkEvery = 2 * time.Second
	// The watches move when their member has lost so many comparisons in a row, with this pause between them.
	// That takes about five seconds.
	maxLosses, recheckAfter = 12, 300 * time.Millisecond
	// A member that is left so soon after watches have moved to it may be reading their history. The next one
	// would have to do the same, so they stay for longer than that can take.
	catchUpBegins, catchUpLasts = 10 * time.Second, 5 * time.Minute
)

// settled are the streams of watches that are settled on one connection.
type settled struct {
	calls      map[*call]struct{}
	stopChecks context.CancelFunc // nil while the client uses the member
}

func (w *settled) endChecks() {
	if w != nil && w.stopChecks != nil {
		w.stopChecks()
		w.stopChecks = nil
	}
}

// settle exempts a stream from the moves of the client, until it ends.
func (s *selector) settle(c *call, r *route) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.left() || !r.detach() {
		return // it is being broken off
	}
	conn := r.stay.conn
	w := s.watches[conn]
	if w == nil {
		if s.watches == nil {
			s.watches = map[balancer.SubConn]*settled{}
		}
		w = &settled{calls: map[*call]struct{}{}}
		s.watches[conn] = w
	}
	w.calls[c] = struct{}{}
	context.AfterFunc(c.ctx, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if delete(w.calls, c); len(w.calls) == 0 && s.watches[conn] == w {
			w.endChecks()
			delete(s.watches, conn)
		}
	})
}

// leaveWatches is called when the client has moved away from a member. The caller holds s.mu.
func (s *selector) leaveWatches(conn balancer.SubConn) {
	w := s.watches[conn]
	if w == nil {
		return
	}
	var delay time.Duration
	if time.Since(s.watchesMoved) < catchUpBegins {
		delay = catchUpLasts
	}
	ctx, cancel := context.WithCancel(context.Background())
	w.stopChecks = cancel
	s.running.Go(func() {
		retry.Sleep(ctx, delay)
		s.awaitBad(ctx, conn)
		s.mu.Lock()
		defer s.mu.Unlock()
		if ctx.Err() != nil {
			return
		}
		s.watchesMoved = time.Now()
		for c := range w.calls {
			c.cancel(errBrokenOff)
		}
	})
}

// awaitBad returns when the member in use has been much quicker than conn for several seconds, or ctx ends.
func (s *selector) awaitBad(ctx context.Context, conn balancer.SubConn) {
	for losses := 0; losses < maxLosses && ctx.Err() == nil; {
		limited, cancel := context.WithTimeout(ctx, probeTimeout) // the client may move on meanwhile
		_, lost := s.probe.quickerThan(limited, conn, []member{{conn: s.current.Load().conn}})
		if cancel(); lost {
			losses++
			retry.Sleep(ctx, recheckAfter)
		} else {
			losses = 0
			retry.Sleep(ctx, checkEvery)
		}
	}
}

// dropWatches is called when a connection takes no new requests any more, as after a GOAWAY or a change of the
// endpoints. Its streams may live on, but no probe can follow them. The caller holds s.mu.
func (s *selector) dropWatches(conn balancer.SubConn) {
	w := s.watches[conn]
	w.endChecks()
	for c := range w.calls {
		c.unsupervised.Store(true)
	}
	delete(s.watches, conn)
}
