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
	failure   atomic.Pointer[time.Time] // when the request that failed last was sent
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

// isToBlame reports whether a value of st.failure counts against the member. It doesn't if the request was sent before the
// last slow probe ended, because whatever delayed the probe explains the failure too.
func (st *stay) isToBlame(failure *time.Time) bool {
	if failure == nil {
		return false
	}
	slowUntil := st.slowUntil.Load()
	return slowUntil == nil || failure.After(*slowUntil)
}

// memberAtFault reports whether another member might not have returned err.
func memberAtFault(err error) bool {
	return status.Code(err) != codes.Canceled && retry.Transient(rpctypes.Error(err))
}

// pending is a response that has not arrived yet.
type pending struct {
	stay             *stay
	sent             time.Time
	overdue, stalled *time.Timer // stalled may be nil
	impatient        *time.Timer // ends the stay's patience; nil if there is little or none
}

// expect starts the timers for the response to a request that is being sent. If the response is overdue, the member is
// suspected. promptly says that a healthy member would respond soon. Only then does a stalled request count as a failure.
func (st *stay) expect(promptly bool) *pending {
	p := &pending{stay: st, sent: time.Now(), overdue: time.AfterFunc(st.overdueAfter(), st.suspect)}
	if promptly {
		p.stalled = time.AfterFunc(st.stalledAfter(), func() {
			if time.Since(p.sent) > st.stalledAfter()/2 { // otherwise the usual latency has grown since the timer was set
				st.failed(retry.ErrNoAnswer, p.sent)
			}
		})
	}
	if patience := st.patience.get(); patience > minOverdue {
		// The patience ends before it has fully passed, because a late renewal leaves its session little time for the move.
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
