package member

import (
	"context"
	"sync/atomic"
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
	// A member to which watches have moved may stall because it reads their history, and the next one would have
	// to do the same. So they stay until it has answered promptly for catchUpBegins, or for at most catchUpLasts.
	catchUpBegins, catchUpLasts = 10 * time.Second, 5 * time.Minute
)

// settled are the streams of watches that are settled on one connection.
type settled struct {
	calls      map[*call]struct{}
	ctx        context.Context // ends when there are none left
	end        context.CancelFunc
	catchingUp context.Context    // ends when they may move again; nil if none have come from another member
	stopChecks context.CancelFunc // nil while the client uses the member
	recovered  atomic.Bool        // the member has answered its latest probe in time since the client left it
}

// moveWatches breaks the streams off. The caller holds s.mu.
func (s *selector) moveWatches(w *settled) {
	s.watchesMoved = time.Now()
	for c := range w.calls {
		c.cancel(errBrokenOff)
	}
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
	w := s.place(c, r.stay.conn)
	context.AfterFunc(c.ctx, func() { s.unsettle(c) })
	connected := s.index(r.stay.conn) >= 0 // or nothing would end the probes
	if connected && time.Since(s.watchesMoved) < catchUpBegins && (w.catchingUp == nil || w.catchingUp.Err() != nil) {
		ctx, cancel := context.WithTimeout(w.ctx, catchUpLasts)
		w.catchingUp = ctx
		s.running.Go(func() {
			defer cancel()
			s.awaitGood(ctx, r.stay.conn, &w.recovered)
		})
	}
}

// place adds a stream to those that are settled on conn. The caller holds s.mu.
func (s *selector) place(c *call, conn balancer.SubConn) *settled {
	w := s.watches[conn]
	if w == nil {
		w = &settled{calls: map[*call]struct{}{}}
		w.ctx, w.end = context.WithCancel(context.Background())
		s.watches[conn] = w
	}
	w.calls[c] = struct{}{}
	return w
}

func (s *selector) unsettle(c *call) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.strays, c)
	for conn, w := range s.watches {
		if delete(w.calls, c); len(w.calls) == 0 {
			w.end()
			delete(s.watches, conn)
		}
	}
}

// leaveWatches is called when the client has moved away from a member. The caller holds s.mu.
func (s *selector) leaveWatches(left *stay) {
	for c := range s.strays {
		if c.memberID.Load() == left.memberID.Load() {
			delete(s.strays, c)
			s.place(c, left.conn)
		}
	}
	w := s.watches[left.conn]
	if w == nil {
		return
	}
	ctx, cancel := context.WithCancel(w.ctx)
	w.stopChecks = cancel
	w.recovered.Store(false)
	catchingUp := w.catchingUp
	s.running.Go(func() {
		if catchingUp != nil {
			select {
			case <-catchingUp.Done():
			case <-ctx.Done():
			}
		}
		s.awaitBad(ctx, left.conn, &w.recovered)
		s.mu.Lock()
		defer s.mu.Unlock()
		if ctx.Err() != nil {
			return
		}
		s.moveWatches(w)
	})
}

// awaitGood returns when conn has answered probes promptly for catchUpBegins, or ctx ends.
func (s *selector) awaitGood(ctx context.Context, conn balancer.SubConn, recovered *atomic.Bool) {
	for since := time.Now(); time.Since(since) < catchUpBegins && ctx.Err() == nil; retry.Sleep(ctx, checkEvery) {
		limited, cancel := context.WithTimeout(ctx, maxOverdue)
		answered := s.probe(limited, conn)
		if recovered.Store(answered); !answered {
			since = time.Now()
		}
		cancel()
	}
}

// awaitBad returns when the member in use has been much quicker than conn for several seconds, or ctx ends.
func (s *selector) awaitBad(ctx context.Context, conn balancer.SubConn, recovered *atomic.Bool) {
	for losses := 0; losses < maxLosses && ctx.Err() == nil; {
		limited, cancel := context.WithTimeout(ctx, probeTimeout) // the client may move on meanwhile
		_, lost := s.probe.quickerThan(limited, conn, []member{{conn: s.current.Load().conn}})
		recovered.Store(!lost && limited.Err() == nil)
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
// endpoints. Its streams may live on as strays, which no probe can follow until the client leaves their member
// on another connection. The caller holds s.mu.
func (s *selector) dropWatches(conn balancer.SubConn) {
	w := s.watches[conn]
	if w.stopChecks != nil && !w.recovered.Load() {
		s.moveWatches(w)
	}
	w.end()
	for c := range w.calls {
		c.unsupervised.Store(true)
		s.strays[c] = struct{}{}
	}
	delete(s.watches, conn)
}
