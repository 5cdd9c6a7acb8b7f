package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/lock"
)

// A candidacy is one call of RunLeader, with what the checks need to know about it.
type candidacy struct {
	*worker
	value       string
	ttl, margin time.Duration
	given       clientv3.LeaseID          // of WithLease, or 0
	status      *concurrency.LeaderStatus // of WithStatus, or nil
	restarts    bool                      // it has WithRestart

	working atomic.Bool
	last    *term // nil until the work has returned once
}

// A term is one call of the work of RunLeader.
type term struct {
	ctx         context.Context
	session     *concurrency.Session
	token       int64
	returned    time.Duration
	result      error
	interrupted bool // its context had ended when it returned
	reported    bool // to the function of WithRestart
}

// final reports whether RunLeader has to return the result of the term, or else back off. It is called after the resignation.
func (t *term) final() bool {
	// Any other cause has come between the return of the work and the resignation.
	resigned := errors.Is(context.Cause(t.ctx), concurrency.ErrElectionNotLeader)
	ledToTheEnd := !t.interrupted && resigned
	return ledToTheEnd || t.result == errWork
}

// runLeader calls RunLeader again and again. The pauses are short, because somebody has to lead soon after the faults.
func (w *worker) runLeader(ctx context.Context) {
	var status concurrency.LeaderStatus // which one call after the other may use
	for Pause(ctx, min(w.think(), 5*time.Second)) {
		c := &candidacy{worker: w, value: w.value(), ttl: time.Duration(pick(w.rnd, w.Plan.TTLs)) * time.Second}
		if w.signal != nil || w.Plan.Margins {
			c.margin = margin(c.ttl)
		}
		if w.rnd.IntN(2) == 0 {
			c.status = &status
		}
		c.restarts = w.rnd.IntN(3) == 0

		op := "RunLeader"
		if !w.Plan.Undisclosed && w.rnd.IntN(4) == 0 {
			op, c.given = "RunLeader on a lease", w.grant(ctx, c.ttl)
		}
		err := w.call(ctx, call{op: op, name: runElection, limit: between(w.rnd, 2*time.Second, time.Minute)}, c.run)
		c.checkReturn(err)
	}
}

// grant returns a new lease, or 0.
func (w *worker) grant(ctx context.Context, ttl time.Duration) clientv3.LeaseID {
	ctx, cancel := context.WithTimeout(ctx, ttl)
	defer cancel()
	resp, err := w.client.Grant(ctx, int64(ttl/time.Second))
	if err != nil {
		return 0
	}
	return resp.ID
}

// run calls RunLeader.
func (c *candidacy) run(ctx context.Context) error {
	opts := []concurrency.LeaderOption{concurrency.WithTTL(int(c.ttl / time.Second)), concurrency.WithLease(c.given)}
	if c.margin == 0 {
		opts = append(opts, concurrency.WithSafetyMargin(0))
	}
	if c.status != nil {
		opts = append(opts, concurrency.WithStatus(c.status))
		stop := c.glanceAtStatus(ctx)
		defer stop()
	}
	if c.rnd.IntN(2) == 0 {
		report, stop := c.followLeaders(ctx)
		defer stop()
		opts = append(opts, concurrency.WithLeaders(report))
	}
	if c.rnd.IntN(3) == 0 {
		opts = append(opts, concurrency.WithTrace(c.newTrace()))
	}
	if c.restarts {
		opts = append(opts, concurrency.WithRestart(c.report))
	}
	work := func(leading context.Context, e *concurrency.Election) error { return c.serve(ctx, leading, e) }
	return concurrency.RunLeader(ctx, c.client, runElection, c.value, work, opts...)
}

// report is the function for WithRestart.
func (c *candidacy) report(err error) {
	c.backoff.Store(int64(c.Now()))
	if err != errWork {
		leaseWasGone := c.given != 0 && errors.Is(err, rpctypes.ErrLeaseNotFound)
		c.expect("run", injected(err) || leaseWasGone, "WithRestart reports %v", err)
		return
	}

	due := c.awaitsReport()
	c.expect("run", due, "WithRestart reports a failure of the work twice")
	if due {
		c.last.reported = true
		c.expect("run", c.last.session.Ctx().Err() != nil, "WithRestart reports a failure, and its session lives")
	}
}

func (c *candidacy) awaitsReport() bool {
	return c.restarts && c.last != nil && c.last.result == errWork && !c.last.reported
}

// followLeaders returns the function for WithLeaders, which must not be running or be called once stop is.
func (c *candidacy) followLeaders(ctx context.Context) (report func(concurrency.Leader), stop func()) {
	stream, since, ended := c.streams.Add(1), c.Now(), c.endOf(ctx)
	last := &latest{name: runElection, how: "WithLeaders"}
	record := c.leaderRecorder(ctx, stream, last)

	var busy atomic.Bool
	enter := func() {
		wasBusy := busy.Swap(true)
		c.expect("run", !wasBusy, "a call of WithLeaders overlaps with another, or outlasts RunLeader")
	}
	report = func(l concurrency.Leader) {
		enter()
		defer busy.Store(false)
		record(l)
		time.Sleep(time.Millisecond) // so that an overlap can show
	}
	return report, func() {
		enter()
		c.noteFollowed(last, stream, Span{since, cmp.Or(ended(), c.Now())})
	}
}

// glanceAtStatus records every second whom the status names, until stop is called.
func (c *candidacy) glanceAtStatus(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	since := c.Now()
	go func() {
		for Pause(ctx, time.Second) {
			l := c.status.Leader()
			g := glance{c.Node, Span{since, c.Now()}, c.valuePrefix(), leader{l.Rev, l.Value}}
			if !Pause(ctx, instant) { // RunLeader was returning, and may have cleared the status
				return
			}

			c.Run.mu.Lock()
			c.glances = append(c.glances, g)
			c.Run.mu.Unlock()
		}
	}()
	return cancel
}

// serve is the work, with the context of RunLeader and that of the term.
func (c *candidacy) serve(running, ctx context.Context, e *concurrency.Election) error {
	wasWorking := c.working.Swap(true)
	defer c.working.Store(false)
	c.expect("run", !wasWorking, "RunLeader runs two functions")
	c.led.Add(1)
	c.announce(runElection, e, c.value)
	c.checkNewTerm(e.Session())

	c.checkStatus(ctx, e)
	c.holdLeadership(running, ctx, e)
	if c.rnd.IntN(8) == 0 {
		c.stepDown(ctx, e)
	}
	c.checkStatus(ctx, e)

	t := &term{ctx: ctx, session: e.Session(), token: e.Rev(), returned: c.Now(), interrupted: ctx.Err() != nil}
	switch {
	case c.rnd.IntN(6) == 0:
		t.result = errWork
	case t.interrupted: // each of these only reports the end of the leadership
		t.result = pick(c.rnd, []error{nil, ctx.Err(), fmt.Errorf("stopped: %w", context.Cause(ctx))})
	}
	c.last = t
	if c.restarts {
		c.backoff.Store(int64(t.returned))
	}
	return t.result
}

// holdLeadership holds the leadership that RunLeader has acquired. If it was lost already, its context must have ended.
func (c *candidacy) holdLeadership(running, ctx context.Context, e *concurrency.Election) {
	o := ownership{
		Who: c.who, Name: runElection, Token: e.Rev(), Lease: int64(c.leaseOf(e.Session())), Rev: e.Header().GetRevision(),
		guards: guardsOf(e), deadline: e.Session().Deadline, margin: c.margin,
	}
	switch {
	case claims(e):
		o = o.within(ctx, c.ttl)
		c.hold(ctx, o)
		c.stopSlowly(running, o)
	case ctx.Err() == nil:
		c.violate("handle", "the election of RunLeader does not lead, and the context lives")
	}
}

// stepDown resigns during the work, which ends the term.
func (c *candidacy) stepDown(ctx context.Context, e *concurrency.Election) {
	_ = e.Resign(ctx) // after an error, the handle does not lead either
	c.expect("handle", ctx.Err() != nil, "the context of RunLeader's work lives after Resign")
}

// checkNewTerm checks that a term may begin, and that it has the right session.
func (c *candidacy) checkNewTerm(s *concurrency.Session) {
	if c.last == nil {
		return
	}

	c.Judged("run")
	switch former := c.last.session; {
	case c.awaitsReport():
		c.violate("run", "RunLeader leads again, and has not reported the failure of its work")
	case c.last.final() && !c.restarts:
		c.violate("run", "RunLeader leads again after its work has finished with %v", c.last.result)
	case former.Ctx().Err() == nil:
		c.violate("run", "RunLeader leads again, and its former session lives")
	case s.TTL() != former.TTL():
		c.violate("run", "RunLeader leads with a TTL of %v after one of %v", s.TTL(), former.TTL())
	}
}

// checkStatus checks the status during the work. It looks at the context before and after, because that may end meanwhile.
func (c *candidacy) checkStatus(ctx context.Context, e *concurrency.Election) {
	if c.status == nil {
		return
	}

	ended := ctx.Err() != nil
	leading, named, health := c.status.Leading(), c.status.Leader(), c.status.Health()
	switch {
	case ended:
		c.expect("status", !leading && health != nil, "after its term, a status has Leading %t and Health %v", leading, health)
	case ctx.Err() == nil:
		healthy := health == nil || errors.Is(health, concurrency.ErrNoAnswer)
		c.expect("status", leading && healthy, "during its term, a status has Leading %t and Health %v", leading, health)
		c.expect("status", named.Rev == e.Rev(), "during the term of token %d of %q, its status names %+v", e.Rev(), runElection, named)
	}
}

// checkResult checks that RunLeader has returned the result of its last term, with the loss if its key was deleted before.
func (c *candidacy) checkResult(t *term, err error) {
	reportsLoss := errors.Is(err, concurrency.ErrSessionExpired)
	c.expect("run", errors.Is(err, t.result) || t.result == nil && reportsLoss,
		"RunLeader returned %v after its work had finished with %v", err, t.result)
	if !c.Plan.knowsKeys() {
		return
	}

	gone, isGone := c.audit.goneAt(ownership{Name: runElection, Token: t.token, Lease: int64(c.leaseOf(t.session))})
	if errors.Is(err, concurrency.ErrKeyDeleted) {
		c.expect("loss", isGone, "RunLeader returned %q, and token %d exists", err, t.token)
	}

	// A resignation that is cut short shows nothing, and after a failed request, it may have deleted the key itself.
	resigning := Span{t.returned, c.Now()}
	smooth := resigning.Length() < lock.CleanupWait && c.longestUndisturbed(resigning) == resigning.Length()
	if isGone && gone < t.returned && !t.interrupted && smooth {
		c.expect("loss", reportsLoss, "RunLeader returned %v, and token %d was gone %v before its work had returned", err, t.token, t.returned-gone)
	}
}

// checkReturn checks the result of RunLeader, and what it has left. [history.Check] finds errors that it must not return.
func (c *candidacy) checkReturn(err error) {
	c.expect("run", !c.working.Load(), "RunLeader has returned before its work")
	if c.status != nil {
		leading, health := c.status.Leading(), c.status.Health()
		c.expect("status", !leading && health != nil, "after RunLeader, a status has Leading %t and Health %v", leading, health)
	}

	switch t := c.last; {
	case c.restarts:
		c.expect("run", err != nil && err != errWork, "RunLeader returned %v in spite of WithRestart", err)
		c.expect("run", !c.awaitsReport(), "RunLeader has returned, and has not reported the failure of its work")
	case t != nil && t.final():
		c.checkResult(t, err)
	case t == nil || t.interrupted:
		c.expect("run", err != nil, "RunLeader returned nil although its work did not lead to the end")
	}
	if c.last != nil {
		c.checkRevoked("RunLeader", c.leaseOf(c.last.session), c.promptSince(c.last.returned, farewellTrip))
	}
}
