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
	// Settled watches move when their member has lost maxLosses comparisons in a row, which are recheckAfter
	// apart. That takes about five seconds.
	maxLosses, recheckAfter = 12, 300 * time.Millisecond
	// A member that takes watches over may stall while it reads their history, and so would the next one. So they
	// don't move again until it has answered promptly for catchUpBegins, or until catchUpLasts has passed.
	catchUpBegins, catchUpLasts = 10 * time.Second, 5 * time.Minute
)

// settled are the streams of watches that are settled on one connection.
type settled struct {
	calls      map[*call]struct{}
	ctx        context.Context // ends when there are none left
	end        context.CancelFunc
	catchingUp context.Context    // ends when the member has caught up; nil if no watches have moved to it
	stopChecks context.CancelFunc // stops the comparisons of leaveWatches; nil while the client uses the member
	recovered  atomic.Bool        // the member has answered its latest probe in time since the client left it
}

// moveWatches breaks the streams off, and etcd's client resumes them on the member in use. The caller holds s.mu.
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

// settle keeps a stream on its member when the client moves. If watches have just moved, it gives that member time
// to catch up.
func (s *selector) settle(c *call, r *route) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.left() || !r.detach() {
		return // it is being broken off, or is a wait that has skipped a GOAWAY
	}
	w := s.place(c, r.stay.conn)
	context.AfterFunc(c.ctx, func() { s.unsettle(c) })
	connected := s.index(r.stay.conn) >= 0 // otherwise dropWatches has run, and nothing would end the probes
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

// leaveWatches is called when the client has moved away from a member. It keeps comparing that member with the
// one in use, and moves its settled watches and its strays if it remains bad. The caller holds s.mu.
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
		recovered.Store(answered)
		if !answered {
			since = time.Now()
		}
		cancel()
	}
}

// awaitBad returns when the member in use has been much quicker than conn for several seconds, or ctx ends.
func (s *selector) awaitBad(ctx context.Context, conn balancer.SubConn, recovered *atomic.Bool) {
	for losses := 0; losses < maxLosses && ctx.Err() == nil; {
		limited, cancel := context.WithTimeout(ctx, probeTimeout) // the client may move on meanwhile
		_, lost := s.probe.quickerThan(limited, conn, []member{{conn: s.current.Load().conn}}, new(patience))
		recovered.Store(!lost && limited.Err() == nil)
		cancel()
		if lost {
			losses++
			retry.Sleep(ctx, recheckAfter)
		} else {
			losses = 0
			retry.Sleep(ctx, checkEvery)
		}
	}
}

// dropWatches is called when a connection accepts no more requests, as after a GOAWAY or a change of the endpoints.
// Its settled streams move if their member is known to be bad. Otherwise they live on as strays: no probe can use their
// connection, so they move only after the client has left the same member on another one. The caller holds s.mu.
func (s *selector) dropWatches(conn balancer.SubConn) {
	w := s.watches[conn]
	if w.stopChecks != nil && !w.recovered.Load() {
		s.moveWatches(w)
	}
	w.end()
	for c := range w.calls {
		if c.isOwnWatch() {
			c.cancel(errBrokenOff) // this starts no loop, because a stay that begins with a GOAWAY settles no [ownWatches]
			continue
		}
		c.unsupervised.Store(true)
		s.strays[c] = struct{}{}
	}
	delete(s.watches, conn)
}
