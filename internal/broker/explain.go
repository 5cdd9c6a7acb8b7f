package broker

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"example.com/etcd/concurrency/internal/errs"
	"example.com/etcd/concurrency/internal/lease"
	"example.com/etcd/concurrency/internal/lock"
)

// An obstacle is what a call was waiting for at its deadline. The zero value stands for other calls of the process.
type obstacle struct {
	keyAhead   string // in etcd's queue
	unanswered bool   // it was waiting for a response
}

// noteBusy records the time if the backlog is waiting for a holder or for a key ahead, and not only for a response. It is
// called before each change.
func (s *scheduler) noteBusy() {
	if s.backlog.len > 0 && (len(s.holders) > 0 || s.anyPlace(waiting)) {
		s.lastBusy = time.Now()
	}
}

// obstacleOf returns what a call is waiting for.
func (s *scheduler) obstacleOf(c *call) obstacle {
	places := s.places
	if c.inBacklog == nil {
		places = []*place{c.place}
	}
	queued := func(p *place) bool { return p.stage != joining && p.ahead.Key != "" }
	if i := slices.IndexFunc(places, queued); i >= 0 {
		return obstacle{keyAhead: places[i].ahead.Key}
	}

	// A busy name also waits for a response at each hand-over. So a call that has been in the backlog blames etcd only if
	// it has waited for nothing else in the second half of its time.
	wasInBacklog := !c.arrived.IsZero()
	return obstacle{unanswered: !wasInBacklog || time.Since(s.lastBusy) > time.Since(c.arrived)/2}
}

// explain returns the reason for the failure of a call with the context ctx.
func (c *call) explain(ctx context.Context, err error) error {
	if c.scheduler == nil { // it was invalid or too late
		return err
	}

	err = c.broker.pool.explain(ctx, err)
	if err == context.DeadlineExceeded { // the session is healthy, or the pool would have said so
		err = errs.Join(err, c.whyLate())
	}

	switch {
	case !c.behindHolder:
		return err
	case err == lock.ErrLocked:
		return errLockedHere
	}
	return errs.Join(err, errHolderHere)
}

// whyLate tells a busy lock from an etcd that doesn't respond. Health does that too, but only after two thirds of the
// session's lifetime.
//
// A place that waits in etcd's queue sends no requests, so it can't tell a frozen etcd from a quiet queue. Its calls name the
// last known key ahead until an audit or a renewal has failed. With the default TTL, that can take over half a minute.
func (c *call) whyLate() error {
	conn := c.broker.pool.shared.Conn
	switch {
	case c.obstacle.unanswered, conn.LastFailure() != nil:
		return conn.Diagnose(ErrUnanswered)
	case c.behindHolder:
		return errHolderHere
	case c.obstacle.keyAhead != "":
		return fmt.Errorf("it is locked, and the last known key ahead is %.250q", c.obstacle.keyAhead)
	}
	return errBusyHere
}

// explain returns the reason for the failure of a call with the context ctx. Its requests may have
// been canceled by the caller, by Close, or because their time was up.
func (p *pool) explain(ctx context.Context, err error) error {
	switch {
	case err != context.Canceled && err != context.DeadlineExceeded:
		return err
	case ctx.Err() != nil:
		return errs.Join(ctx.Err(), errs.Inner(p.health()))
	}
	return cmp.Or(p.health(), p.shared.Conn.Diagnose(errNoResponse))
}

// unavailable returns the error of a pool that has no healthy session because of err. It does not wrap err, because the
// timeout of a session must not look like the caller's.
func (p *pool) unavailable(err error) error {
	if lease.InvalidConfig(err) { // etcd is not to blame
		return errs.Reword(ErrUnavailable, fmt.Sprint("concurrency: no session can be opened: ", errs.Inner(err)))
	}
	return fmt.Errorf("%w: %v", ErrUnavailable, errs.Inner(p.shared.Conn.Diagnose(err)))
}
