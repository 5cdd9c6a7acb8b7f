package concurrency

import (
	"cmp"
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/lease"
	"example.com/etcd/concurrency/internal/lock"
	"example.com/etcd/concurrency/internal/perclient"
	"example.com/etcd/concurrency/internal/retry"
)

// fullStorePause is long, because a store stays full until an operator acts, and each attempt logs warnings.
const fullStorePause = 10 * time.Second

// A candidacy is one call of [RunLeader]. It runs in rounds, each with one session, one campaign and at most one term.
type candidacy struct {
	client        *v3.Client
	shared        *perclient.State
	prefix, value string
	work          func(context.Context, *Election) error
	options       sessionOptions

	hadRoom  bool         // the store was not full from the start
	given    *lease.Lease // of WithLease, from the end of its session until it is revoked
	previous *lease.Lease // likewise, for a lease that RunLeader was granted
}

// A roundOutcome says how a round has ended, and so what follows it.
type roundOutcome int

const (
	workFinished   roundOutcome = iota // the work has returned for a reason of its own
	leadershipLost                     // the work has returned because its term has ended
	failedForNow                       // there was no term, but the next round may have one
	failedForGood                      // there was no term, because of a permanent error
	storeFull                          // there was no term, because the store has become full
)

// run plays one round after the other, and returns the result of RunLeader.
func (c *candidacy) run(ctx context.Context) error {
	// A session whose context is done keeps its lease, so its campaign has to be canceled as well.
	running, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	detach := context.AfterFunc(c.options.ctx, func() { cancel(context.Cause(c.options.ctx)) })
	defer detach()

	for failures := 0; ; failures++ {
		if err := c.stopped(ctx); err != nil {
			return err
		}

		outcome, err := c.round(running)
		switch outcome {
		case workFinished, failedForGood:
			return err
		case leadershipLost:
			failures = 0
			c.pause(running, retry.Backoff(failures))
		case failedForNow:
			c.pause(running, retry.Backoff(failures))
		case storeFull:
			c.pause(running, retry.Jitter(fullStorePause))
		}
	}
}

// stopped returns the error with which the program has stopped RunLeader, or nil.
func (c *candidacy) stopped(ctx context.Context) error {
	err := cmp.Or(ctx.Err(), c.options.ctx.Err())
	if err == nil && c.shared.Conn.Closed() {
		return context.Canceled
	}
	return err
}

// pause waits for the duration d, or until ctx is done or the client is closed.
func (c *candidacy) pause(ctx context.Context, d time.Duration) {
	ctx, stop := contexts.Join(ctx, c.shared.Conn.Ctx())
	defer stop()
	retry.Sleep(ctx, d)
}

// round opens a session, campaigns, calls the work if it is elected, and closes the session. The error is the result
// of the work, or else the reason why that was not called.
func (c *candidacy) round(ctx context.Context) (roundOutcome, error) {
	status := c.options.status
	c.replaceGivenLease(ctx)

	// ctx bounds only the opening. The session is needed until the leader has resigned.
	s, err := open(ctx, c.client, c.options)
	if err != nil {
		status.ended(err)
		return c.outcomeOfFailure(ctx, err), err
	}
	var t term
	defer c.closeSession(ctx, s.core.Lease(), &t) // even if the work panics
	status.opened(s)
	c.revokePrevious(ctx, s)

	e := NewElection(s, c.prefix)
	err = e.Lead(ctx, c.value, func(ctx context.Context) error {
		c.serve(ctx, e, &t)
		return nil // so that err is only about the leadership
	})
	status.ended(err)

	// A full store grants no lease, but it lets a session take one over. Then only the campaign can tell.
	if !c.usesGivenLease() || !errors.Is(err, rpctypes.ErrNoSpace) {
		c.hadRoom = true
	}

	switch {
	case t.began:
		return t.outcome(err), t.result
	case reportsKeyGone(err):
		return failedForNow, err
	default:
		return c.outcomeOfFailure(ctx, err), err
	}
}

// serve calls the work of an elected candidate, and records in t how that has ended.
func (c *candidacy) serve(ctx context.Context, e *Election, t *term) {
	t.began = true
	ticket := lock.Ticket{Key: e.Key(), Rev: e.Rev()}
	c.options.status.elected(ctx, Leader{ticket.Key, ticket.Rev, c.value, e.Header().GetRevision()})

	t.result = c.work(ctx, e)
	t.interruption = context.Cause(ctx)

	// etcd may reject a write before the watch has reported the loss. Only a read tells that from a guard that has
	// failed for another reason: a resignation that is retried cannot know who has deleted the key.
	if t.writeWasRejected() {
		t.keyWasGone = e.handle.Gone(ctx, ticket)
	}
}

// outcomeOfFailure judges the error of opening a session or of a campaign.
func (c *candidacy) outcomeOfFailure(ctx context.Context, err error) roundOutcome {
	switch {
	case c.hadRoom && errors.Is(err, rpctypes.ErrNoSpace):
		return storeFull
	case ctx.Err() != nil:
		return failedForNow // run then returns the reason why it was stopped, instead of err
	case c.shared.Conn.Retriable(err):
		return failedForNow
	default:
		return failedForGood
	}
}

// usesGivenLease reports whether sessions are opened with the lease of [WithLease].
func (c *candidacy) usesGivenLease() bool { return c.options.lease.ID != v3.NoLease }

// closeSession closes the session of a round. If etcd does not respond quickly, the lease is left to the next
// round, or else to expire.
func (c *candidacy) closeSession(ctx context.Context, l *lease.Lease, t *term) {
	// Lead may already have spent lock.CleanupWait of the second in which RunLeader has to return.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lock.CleanupWait*3/4)
	defer cancel()

	// WithContext promises that the end of its context leaves the lease to expire.
	sessionCtx := c.options.lease.Ctx
	if sessionCtx.Err() == nil {
		_ = l.CloseAndRevoke(ctx)
	} else {
		l.CloseAndLetExpire(0)
	}

	// A canceled campaign may still be in flight, though, and create its key. So a lease on which the program can have
	// no keys is revoked all the same, even if that context has ended only during the revocation above.
	programKnowsLease := t.began || c.usesGivenLease()
	if sessionCtx.Err() != nil && !programKnowsLease {
		_ = l.Revoke(ctx)
	}

	switch {
	case c.usesGivenLease():
		c.given = l
	case c.previous == nil: // otherwise this session has ended before its campaign, and has no key
		c.previous = l
	}
}

// replaceGivenLease makes the next session ask for a new lease, once the given one is gone. The program
// may renew that lease too, so a key that an outage has left on it would block the election for good.
// If etcd refuses to revoke it, it serves another session, which takes that key over.
func (c *candidacy) replaceGivenLease(ctx context.Context) {
	if c.given == nil {
		return
	}
	if err := c.given.Revoke(ctx); err != nil {
		return
	}

	c.options.lease.ID = v3.NoLease
	c.options.lease.TTL = int(c.given.TTL() / time.Second)
	c.given = nil
}

// revokePrevious revokes the lease of the previous session, if etcd was down when that was closed. etcd
// gives each lease a new TTL when it comes back, and the key on it would block the election for that long.
// The opening of s has shown that etcd responds again.
func (c *candidacy) revokePrevious(ctx context.Context, s *Session) {
	if c.previous == nil {
		return
	}

	ctx, stop := contexts.Join(ctx, s.Ctx())
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, c.previous.TTL()) // by then it has expired
	defer cancel()
	err := c.previous.Revoke(ctx)

	// After another outage, the next session tries again. After any other error, the lease expires.
	if err == nil || s.Ctx().Err() == nil {
		c.previous = nil
	}
}

// traceEnd reports that RunLeader returns err, which is a failure unless the program has stopped it.
func (c *candidacy) traceEnd(ctx context.Context, err error) {
	if c.stopped(ctx) != nil && lock.Interrupted(err) {
		err = nil
	}
	c.options.trace.tracer().LeftElection(ctx, c.prefix, err)
}
