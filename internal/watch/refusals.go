package watch

import (
	"errors"
	"io"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency/internal/retry"
)

// This file has what follows when a server refuses a watch, or a gateway a whole stream.
// The caller of its methods holds Watches.mu.

const (
	// maxSpent is how many streams that have refused a watch may stay open for their earlier watches; see [stream.spend].
	maxSpent = 3
	// firstRefusalPause doubles with each refusal of a holder's watch; see [subscription.noteFailure].
	firstRefusalPause = 2 * time.Millisecond
)

// refuse handles a server's refusal to create the watch of s.
func (st *stream) refuse(s *subscription) {
	if st.all.conn.LoginRefused() {
		// Fail the whole stream. If only s failed, a wrapped Watcher would log in again for each pending watch.
		st.fail(refused)
		return
	}

	if st.hasOtherScope(s) { // a gateway may refuse only the keys of other tenants, so a borrower's refusal only ends the lending
		st.exclusive = true
	} else {
		st.spend()
	}
	st.divert()
	s.fail(refused)

	// Each long wait that begins after an auth token has expired would keep a stream to itself, until the server allows no more,
	// which blocks all requests. So the watches of all spent streams move to a new one. To move them at each refusal would let
	// one watch that is always refused disrupt all others.
	if len(st.all.spent) > maxSpent {
		for spent := range st.all.spent {
			spent.fail(broken)
		}
	}
}

// divert moves the watches in st.yielding to another stream, after a server has refused a watch on this one. If they stayed,
// the server might refuse them all, and each refusal costs a read. A watch that has failed before is not moved. It may lack
// a permission, and moving it would then open another stream for each refusal.
func (st *stream) divert() {
	for _, s := range st.yielding {
		if st.hasUnsent(s) && s.streak.failures == 0 {
			s.fail(broken)
		}
	}
}

// spend keeps further watches off a stream that has refused one. A server checks a new watch against the auth token with which
// its stream was opened, and that may have expired. The watches that exist are not affected, and stay.
func (st *stream) spend() {
	st.retire()
	for s := range st.subs {
		if s.created {
			st.all.spent[st] = struct{}{}
			return
		}
	}
}

// whyEnded returns what it means that a gRPC stream has ended with err, which is nil if we have closed it.
func whyEnded(err error) interruption {
	if err == nil || errors.Is(err, io.EOF) || retry.Transient(rpctypes.Error(err)) {
		return disconnected
	}
	return turnedAway
}

// A streak is the failures of a subscription since its watch last worked.
type streak struct {
	failures     int
	refusals     int // those of a holder's failures that no outage explains
	firstRefusal time.Time
	isolated     bool // something else of the client has succeeded during the last pause
}

// noteFailure records that an attempt has ended. It returns the pause before the next, and the reason to act on, which is never
// turnedAway.
//
// A gateway may refuse a holder's streams for days, for example because the credentials of its call have expired. The client's gate
// doesn't slow such a holder down, because other requests succeed. So its pauses grow with the refusals, up to a third of the
// failover timeout. Its audits end with each stream, so it also has to read its key itself. Unless a server has refused the watch
// itself, it does that only once the refusals have lasted, because a read that is refused too costs it the lock.
func (s *subscription) noteFailure(why interruption) (time.Duration, interruption) {
	if s.created && time.Since(s.began) > retry.MaxPause { // the watch has worked for a while
		s.streak = streak{}
	}
	pause := retry.Backoff(s.streak.failures)
	s.streak.failures++

	if s.yields && (why == refused || why == turnedAway || s.streak.isolated) {
		if s.streak.refusals == 0 {
			s.streak.firstRefusal = time.Now()
		}
		s.streak.refusals++
	}
	if why == turnedAway {
		why = disconnected
	}
	if s.streak.refusals == 0 {
		return pause, why
	}

	longest := retry.HedgeAfter(s.failoverTimeout)
	pause = max(pause, retry.Spread(min(firstRefusalPause<<min(s.streak.refusals, 16), longest)))
	if time.Since(s.streak.firstRefusal)+pause >= longest/2 {
		why = refused
	}
	return pause, why
}
