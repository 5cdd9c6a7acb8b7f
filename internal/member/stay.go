package member

import (
	"errors"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency/internal/retry"
)

const (
	// A response is overdue after four times the usual latency, within these bounds.
	minOverdue, maxOverdue = 50 * time.Millisecond, 500 * time.Millisecond
	// A request counts as failed after this long plus four times the usual latency.
	minStalled = time.Second
)

// A stay is the time during which the client uses one member. It records the member's latency and failures.
type stay struct {
	conn                   balancer.SubConn
	settlesOwnWatchesUntil time.Time // streams of the [ownWatches] that begin before this are [settled], see [selector.move]
	burstUntil             time.Time // logins that are sent before this belong to [inFlight.burst]

	suspected chan struct{}             // signaled when the selector is to compare the members
	failure   atomic.Pointer[time.Time] // the send time of the most recently failed request
	slowUntil atomic.Pointer[time.Time] // when the last slow probe ended
	memberID  atomic.Uint64             // 0 before the first response
	usual     atomic.Int64              // a moving average of the latency, which may miss a concurrent sample
	patience  patience
}

func newStay(conn balancer.SubConn) *stay {
	return &stay{conn: conn, suspected: make(chan struct{}, 1)}
}

func (st *stay) overdueAfter() time.Duration {
	return min(max(4*time.Duration(st.usual.Load()), minOverdue), maxOverdue)
}

func (st *stay) stalledAfter() time.Duration { return minStalled + 4*time.Duration(st.usual.Load()) }

// suspect asks [selector.supervise] to probe the members, and to move if another one is much quicker.
func (st *stay) suspect() {
	select {
	case st.suspected <- struct{}{}:
	default:
	}
}

// failed records that a request has failed or stalled, and calls suspect. The failure counts against the member even if
// the member answers probes, unless err is due to an election among the servers, which is not the member's fault.
func (st *stay) failed(err error, sent time.Time) {
	if err = rpctypes.Error(err); !errors.Is(err, rpctypes.ErrNoLeader) && !errors.Is(err, rpctypes.ErrLeaderChanged) {
		st.failure.Store(&sent)
	}
	st.suspect()
}

// isToBlame reports whether a failed request counts against the member. The argument is the request's send time, from
// st.failure. A request sent before the last slow probe ended doesn't count: whatever delayed the probe explains it too.
func (st *stay) isToBlame(failure *time.Time) bool {
	if failure == nil {
		return false
	}
	slowUntil := st.slowUntil.Load()
	return slowUntil == nil || failure.After(*slowUntil)
}

// memberAtFault reports whether err may be specific to the member, so that the request might succeed on another one.
func memberAtFault(err error) bool {
	return status.Code(err) != codes.Canceled && retry.Transient(rpctypes.Error(err))
}

// pending is a response that has not arrived yet.
type pending struct {
	stay             *stay
	sent             time.Time
	overdue, stalled *time.Timer // stalled may be nil
	impatient        *time.Timer // calls [patience.end]; nil if the patience is at most minOverdue
}

// expect starts the timers for the response to a request that is being sent. If the response is overdue, the member is
// suspected. Set promptly if a healthy member would respond soon. A stalled request counts as a failure only if it is set.
func (st *stay) expect(promptly bool) *pending {
	p := &pending{stay: st, sent: time.Now(), overdue: time.AfterFunc(st.overdueAfter(), st.suspect)}
	if promptly {
		p.stalled = time.AfterFunc(st.stalledAfter(), func() {
			// Check again, because stalledAfter grows with the usual latency, and may have doubled since the timer was set.
			if time.Since(p.sent) > st.stalledAfter()/2 {
				st.failed(retry.ErrNoAnswer, p.sent)
			}
		})
	}
	if patience := st.patience.get(); patience > minOverdue {
		// Wait only 3/4 of the patience, because a session whose renewal is late has little time left for a move.
		p.impatient = time.AfterFunc(patience*3/4, st.patience.end)
	}
	return p
}

// remind suspects the member again if the response is overdue.
func (p *pending) remind() {
	if time.Since(p.sent) > p.stay.overdueAfter() {
		p.stay.suspect()
	}
}

// stop stops waiting, and reports whether the response was overdue.
func (p *pending) stop() (overdue bool) {
	if p.stalled != nil {
		p.stalled.Stop()
	}
	if p.impatient != nil {
		p.impatient.Stop()
	}
	return !p.overdue.Stop()
}

// end records the result of the request.
func (p *pending) end(err error) {
	st, overdue := p.stay, p.stop()

	code := status.Code(err)
	if gaveUp := code == codes.Canceled || code == codes.DeadlineExceeded; !gaveUp {
		st.patience.noteResponse(time.Since(p.sent)) // even an error shows how quickly the member responds
	}

	switch {
	case err == nil:
		st.usual.Store((7*st.usual.Load() + int64(time.Since(p.sent))) / 8)
	case code == codes.DeadlineExceeded && (!overdue || p.stalled == nil), // the caller's deadline may have been too short
		p.stalled == nil && overdue && memberAtFault(err): // the server's own timeout may be too short for a lengthy request
		st.suspect()
	case memberAtFault(err):
		st.failed(err, p.sent)
	}
}
