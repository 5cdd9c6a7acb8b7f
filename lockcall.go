package concurrency

import (
	"cmp"
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency/internal/retry"
)

// responseWait is how long a call of [Locks] waits for a response that it can do without: after its
// MaxWait, and for a release.
const responseWait = time.Second

// lockCall is one call of [Locks.Acquire]. It passes the gate of its name, and then queues in etcd,
// again and again if sessions are lost.
type lockCall struct {
	lockOptions
	acquisition // the latest
	locks       *Locks
	name        string
	deadline    time.Time // of the wait for other holders, if that is bounded
	place       place
}

// acquire returns the lock, or the reason why not.
func (c *lockCall) acquire(ctx context.Context) (held *Held, err error) {
	sessions := c.locks.sessions
	if c.name == "" {
		return nil, errors.New("the name is empty")
	}
	if err := cmp.Or(c.err, sessions.closed(), ctx.Err()); err != nil {
		return nil, err
	}
	bound, cancel := c.bound(ctx)
	defer cancel()
	defer context.AfterFunc(sessions.ctx, cancel)()

	c.place.rule = c.rule
	decided := c.locks.gates.enter(c.name, &c.place)
	defer func() {
		if held == nil {
			c.locks.gates.leave(&c.place)
		}
	}()
	if decided != nil {
		err = c.awaitGate(bound, decided)
	}
	for n := 0; err == nil; n++ {
		if held, err = c.attempt(bound); err == nil {
			return held, nil
		}
		if err == ErrSessionExpired || errors.Is(err, rpctypes.ErrLeaseNotFound) {
			c.locks.gates.advance(&c.place, joining)
			retry.Pause(bound, n)
			err = bound.Err()
		}
	}
	return nil, sessions.explain(ctx, err)
}

// bound returns the context of the call's requests.
func (c *lockCall) bound(ctx context.Context) (context.Context, context.CancelFunc) {
	if !c.bounded {
		return context.WithCancel(ctx)
	}
	c.deadline = time.Now().Add(c.maxWait)
	return context.WithDeadline(ctx, c.deadline.Add(responseWait))
}

// overdue reports whether the call may not wait for other holders any more.
func (c *lockCall) overdue() bool { return c.bounded && !time.Now().Before(c.deadline) }

// awaitGate waits for the goroutines that came before.
func (c *lockCall) awaitGate(ctx context.Context, decided <-chan struct{}) error {
	if !c.overdue() {
		c.trace.waitingLocally()
	}
	var timeout <-chan time.Time
	if c.bounded {
		timeout = time.After(time.Until(c.deadline))
	}
	for {
		select {
		case <-decided:
			if c.place.stage == rejected {
				return ErrLocked
			}
			return nil
		case <-timeout:
			c.locks.gates.hurry(&c.place)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// attempt queues in etcd with the current session and a new key.
func (c *lockCall) attempt(ctx context.Context) (held *Held, err error) {
	s, err := c.locks.sessions.use(ctx)
	if err != nil {
		return nil, err
	}
	defer func() {
		if held == nil {
			s.users.Done()
		}
	}()
	q := newQueue(s.Session, c.name).numbered(c.rule)
	q.batcher = s.batcher
	c.acquisition = acquisition{queue: q, txn: q.lockJoin(), trace: c.trace, wait: c.waitInQueue, hurry: ctx.Done()}
	c.txn.onlyIfFree = c.overdue()
	c.trace.setKey(s.id, c.txn.key)
	err = c.run(ctx, func(v view) error {
		if s.ctx.Err() != nil { // the program has orphaned it
			return rpctypes.ErrLeaseNotFound
		}
		if err := c.locks.sessions.closed(); err != nil {
			return err
		}
		h, err := c.hold(v, nil)
		if err != nil {
			return err
		}
		c.locks.gates.advance(&c.place, holding)
		held = newHeld(c, s, h, v.header.Revision)
		return nil
	})
	if err == ErrLocked {
		c.locks.gates.advance(&c.place, queued) // those who can't wait need not ask again
	}
	return held, err
}

// waitInQueue waits for the tickets ahead, until the deadline.
func (c *lockCall) waitInQueue(ctx context.Context, v view) (view, error) {
	c.locks.gates.advance(&c.place, queued)
	if c.bounded {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadlineCause(ctx, c.deadline, ErrLocked)
		defer cancel()
	}
	v, err := c.waitForTurn(ctx, v)
	switch q := c.queue; {
	case err != nil && context.Cause(ctx) == ErrLocked:
		err = ErrLocked
	case err == ErrSessionExpired && q.lossCause() == ErrDeadline:
		// The lease is not revoked while holders of other names work, and the key would block this one.
		q.lease().background(func(ctx context.Context) { q.removeAfterLoss(ctx, v.mine) })
	}
	return v, err
}
