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
	// maxQuickRefusals is how many refusals in a row a holder's watch takes for a brief fault; see [subscription.noteFailure].
	maxQuickRefusals = 8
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
		if st.hasUnsent(s) && s.failures == 0 {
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

// noteFailure records that an attempt has ended. It returns the pause before the next, and the reason to act on, which is never
// turnedAway.
//
// If a gateway keeps refusing a holder's streams, the credentials of its call have probably expired, and its work may go on for
// days. So it tries only three times in each failover timeout. It also has to read its key itself, because its audits end with
// each stream.
func (s *subscription) noteFailure(why interruption) (time.Duration, interruption) {
	if s.created && time.Since(s.began) > retry.MaxPause { // the watch has worked for a while
		s.failures, s.refusals = 0, 0
	}
	pause := retry.Backoff(s.failures)
	s.failures++

	if why == refused || why == turnedAway {
		s.refusals++
	} else {
		s.refusals = 0
	}

	switch {
	case s.yields && s.refusals > maxQuickRefusals:
		return retry.Spread(retry.HedgeAfter(s.failoverTimeout)), refused
	case why == turnedAway:
		return pause, disconnected
	default:
		return pause, why
	}
}
