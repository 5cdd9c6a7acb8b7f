package member

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/balancer"

	"example.com/etcd/concurrency/internal/retry"
)

// When a stream breaks, etcd's client resumes each watch at the revision of its last event. If that revision is compacted,
// the watch ends. Otherwise the new member reads all history since that revision, and stalls meanwhile. So once a member
// has responded on a stream of watches, the stream is "settled" on that member: it stays behind when the client moves, and
// is broken off only if the member remains bad.

const (
	// checkEvery is the pause between two checks of a member with settled watches, in awaitGood and awaitBad.
	checkEvery = 2 * time.Second
	// Settled watches move when their member has been much slower than the member in use in maxLosses checks in a row.
	// Those checks are recheckAfter apart, so with their probes they take about five seconds.
	maxLosses, recheckAfter = 12, 300 * time.Millisecond
	// A member to which watches have moved may stall while it reads their history. That is no reason to move them again,
	// because the next member would stall too. So they stay until the member has caught up, which means that it has answered
	// probes promptly for as long as catchUpBegins. catchUpLasts bounds the wait for that.
	catchUpBegins, catchUpLasts = 10 * time.Second, 5 * time.Minute
)

// settled is the set of watch streams that remain on one connection when the client moves to another member.
type settled struct {
	calls      map[*call]struct{}
	ctx        context.Context // ends when calls is empty, or the connection is dropped
	end        context.CancelFunc
	catchingUp context.Context    // ends when the member has caught up; nil if no watches have moved to it
	stopChecks context.CancelFunc // stops the checks that leaveWatches has started; nil while the client uses the member
	recovered  atomic.Bool        // the latest probe was answered in time; reset when the client leaves the member
}

// moveWatches breaks off the streams of w, and etcd's client resumes their watches on the member in use.
// The caller holds s.mu.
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

// settle makes a stream stay on its member when the client moves. If watches have just moved, the member may be reading
// their history, so settle also starts the probes that end [settled.catchingUp].
func (s *selector) settle(c *call, r *route) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.left() || !r.detach() {
		return // the stream is being broken off, or is one of the [ownWatches] and has stayed behind after a GOAWAY
	}
	w := s.place(c, r.stay.conn)
	context.AfterFunc(c.ctx, func() { s.unsettle(c) })
	// If the connection is gone, start no probes. dropWatches has already run, so nothing would end them.
	connected := s.index(r.stay.conn) >= 0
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

// leaveWatches starts to check the member that the client has just left, by comparing it with the member in use. If it
// remains bad, its settled watches move, and so do its strays (see [selector.dropWatches]). The caller holds s.mu.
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
		// Without this timeout, the comparison would never end if neither member answers, and would miss a move to a third.
		limited, cancel := context.WithTimeout(ctx, probeTimeout)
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

// dropWatches handles the settled streams of a connection that accepts no more requests, as after a GOAWAY or a change of
// the endpoints. If their member is known to be bad, the streams are broken off. Otherwise they stay open as "strays".
// No probe can use a stray's connection, so a stray moves only after the client has used the same member through another
// connection, and has left it. The caller holds s.mu.
func (s *selector) dropWatches(conn balancer.SubConn) {
	w := s.watches[conn]
	if w.stopChecks != nil && !w.recovered.Load() {
		s.moveWatches(w)
	}
	w.end()
	for c := range w.calls {
		if c.isOwnWatch() {
			// Canceling can't cause one GOAWAY after another: in a [stay] that begins with a GOAWAY, the [ownWatches] don't
			// become settled, so the next dropWatches doesn't cancel them.
			c.cancel(errBrokenOff)
			continue
		}
		c.unsupervised.Store(true)
		s.strays[c] = struct{}{}
	}
	delete(s.watches, conn)
}
