package workload

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/lease"
	"example.com/etcd/concurrency/internal/rawclient"
	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// This file checks the calls that wait out an outage: NewSession, Mutex.Lock, Election.Campaign and the Lock of a Locker.

// Outlasted is what the report counts among the faults when a call has waited for longer than the loss of a session allows
// other calls.
const Outlasted = "a waiter outlasts its deadline"

// checkOpening checks that NewSession has neither given up on a new lease in an outage, nor waited for long after it. One
// attempt takes up to c.due, and the one that a fault has hit may be followed by another.
func (w *worker) checkOpening(c call, r history.Call, err error) {
	w.expect("error", !isOutage(err) || c.adopts, "NewSession has given up in an outage: %v", err)

	during := Span{r.Call, r.Return}
	w.atTheEnd(func() {
		recent := w.lookBack(during)
		if c.tooSlow(w.LongestRoundTrip(recent)) {
			w.Excused("wait")
			return
		}

		bound := c.due + time.Second
		if w.longestFaultless(recent) < recent.Length() {
			bound += c.due
			if w.Plan.WrappedLease { // nothing hedges, and each attempt is twice as long as the one before
				bound += min(during.Length()/2, lease.MaxFailoverTimeout)
			}
		}
		w.judgeWait(c, during, w.longestFaultless(during), bound)
	})
}

// tooSlow reports whether NewSession may have to wait for shorter round trips, as it does for the end of an outage.
func (c call) tooSlow(trip time.Duration) bool { return 2*trip > c.life }

// unavailable lists the statuses with which a gateway says that it can't reach etcd for now.
var unavailable = []int{http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout}

// isOutage reports whether err is a timeout of the opening of a session, with none of the reasons for which NewSession may
// return one.
func isOutage(err error) bool {
	if !errors.Is(err, context.DeadlineExceeded) {
		return false
	}
	if status := rawclient.HTTPStatus(err); status != 0 {
		return slices.Contains(unavailable, status)
	}
	return !injected(err)
}

// mayOutlast reports whether a call whose session was lost has to wait for etcd before it fails.
func (w *worker) mayOutlast(c call) bool {
	likeUpstream := c.op == "Campaign" || c.op == "Locker.Lock" || c.op == "Lock" && !c.turn
	return likeUpstream && !w.session.lent && errors.Is(context.Cause(w.session.Ctx()), concurrency.ErrDeadline)
}

// expiredDuring reports whether err says that a session was lost during the call. If it was lost before, the error of a Locker
// matches both.
func expiredDuring(err error) bool {
	return errors.Is(err, concurrency.ErrSessionExpired) && !errors.Is(err, rpctypes.ErrLeaseNotFound)
}

// checkOutlasting checks a call whose session has passed its deadline at the given time. It may wait for a read, and then
// for a TTL, which it must not cut short while the holder's key exists.
func (w *worker) checkOutlasting(c call, r history.Call, lost time.Duration, err error) {
	ttl, during := w.session.ttl, Span{lost, r.Return}
	if during.Length() > time.Second+w.Plan.allowance() {
		w.note(Outlasted)
	}

	switch {
	case !expiredDuring(err):
	case !w.Plan.knowsKeys() || w.mayBeRefused():
		w.Excused("early")
	default:
		early := during.Length()+instant < ttl && w.audit.blocked(r, lost)
		w.expect("early", !early, "%s of %q failed %v after its deadline, and the holder's key exists", c.op, c.name, during.Length())
	}

	w.atTheEnd(func() {
		trip, silent, _ := w.unaffected(during)
		w.judgeWait(c, during, w.longestUndisturbed(during), time.Second+silent+trip+ttl+w.Plan.allowance())
	})
}

// judgeWait judges a call that has waited for a span, of which calm is the longest part without a fault.
func (w *worker) judgeWait(c call, during Span, calm, bound time.Duration) {
	w.judgedIf("wait", calm > bound || during.Length() <= bound)
	if calm > bound {
		w.violateAt("wait", during.To, "%s of %q waited for etcd for %v, %v of them without a fault, where %v are allowed",
			c.op, c.name, during.Length(), calm, bound)
	}
}

// mayBeRefused reports whether requests of the node may fail for good. The package does not report that of each request.
func (n *Node) mayBeRefused() bool { return n.Plan.Refusals || n.client.Username != "" }

// note counts something among the faults of the report, to show that a run has covered it.
func (n *Node) note(what string) {
	n.Record(history.Fault{What: what, On: n.Name, From: n.Now(), To: n.Now()})
}
