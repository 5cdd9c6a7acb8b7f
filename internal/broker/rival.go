package broker

import (
	"cmp"
	"context"
	"slices"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/lock"
)

// A name's scheduler and its guests (see guest.go) hand out the name independently, so etcd may let a call hold it beside
// other calls of the process. These are its rivals. A rival either has another tenant, or has lost its lock, perhaps without
// knowing it yet. A read tells which: if both tickets still exist, they are in different queues. So with n tenants that hold
// a name at once, an acquisition costs up to n reads. Calls that are served together share them.

// A rival is a holder or a former holder that would exclude a call if both had the same tenant.
type rival struct {
	*call
	released <-chan struct{}
	sighting *sighting // of its ticket; nil if its release has begun
}

// noteRivals is called before c becomes a holder. If it has rivals, it has their tickets read, and its own.
func (s *scheduler) noteRivals(c *call) {
	c.rivals = nil
	host := cmp.Or(s.host, s)
	if len(host.guests) == 0 {
		return
	}

	holders, former := slices.Clone(host.holders), slices.Clone(host.releasing)
	for guest := range host.guests {
		holders, former = append(holders, guest.holders...), append(former, guest.releasing...)
	}
	if mayHoldWithAll(c.Rule, slices.Concat(holders, former)) {
		return
	}

	for _, h := range holders {
		c.rivals = append(c.rivals, rival{h, h.whenReleased(), s.sender.look(h)})
	}
	for _, h := range former {
		c.rivals = append(c.rivals, rival{h, h.whenReleased(), nil})
	}
	c.ownSighting = s.sender.look(c) // a rival may have joined after c, and so after c was evicted
}

func mayHoldWithAll(r lock.Rule, others []*call) bool {
	return !slices.ContainsFunc(others, func(c *call) bool { return !mayHoldWith(r, c.Rule.Kind, len(others)) })
}

// whenReleased returns a channel that is closed when the call no longer excludes others. The caller holds Broker.mu.
func (c *call) whenReleased() <-chan struct{} {
	if c.released == nil {
		c.released = make(chan struct{})
	}
	return c.released
}

// markReleased closes that channel. The caller holds Broker.mu.
func (c *call) markReleased() {
	if c.released != nil {
		close(c.released)
		c.released = nil
	}
}

// A sighting is one read of a call's ticket.
type sighting struct {
	begun  bool // guarded by Broker.mu
	done   chan struct{}
	exists bool // valid once done is closed; false if the read has failed
}

// look returns a sighting that has not begun yet. Each call has at most one in flight.
func (b *Broker) look(c *call) *sighting {
	previous := c.lastSighting
	if previous != nil && !previous.begun {
		return previous
	}

	next := &sighting{done: make(chan struct{})}
	c.lastSighting = next
	session, ticket, caller := c.place.session, c.place.progress.Ticket, c.caller
	go func() {
		defer close(next.done)
		if previous != nil {
			<-previous.done
		}

		b.mu.Lock()
		next.begun = true
		b.mu.Unlock()
		next.exists = session.Confirm(c.name, ticket, caller)
	}()
	return next
}

// lostRival is called when the scheduler has given c the lock. It returns a rival that may have lost the same lock and is still at
// work, or nil if c may go on. It waits for the releases that have begun.
func (c *call) lostRival() (*rival, error) {
	rivals := c.rivals
	c.rivals = nil

	for _, r := range rivals {
		apart, err := c.holdsBeside(r)
		switch {
		case err != nil:
			return nil, err
		case apart:
		case r.atWork():
			return &r, nil
		default:
			if err := await(c.ctx, r.released); err != nil {
				return nil, err
			}
		}
	}
	return nil, nil
}

// holdsBeside reports whether reads show that the tickets of c and r both exist.
func (c *call) holdsBeside(r rival) (bool, error) {
	for _, s := range []*sighting{r.sighting, c.ownSighting} {
		if s == nil {
			return false, nil
		}
		if err := await(c.ctx, s.done); err != nil || !s.exists {
			return false, err
		}
	}
	return true, nil
}

// atWork reports whether the release of the rival has not begun.
func (r rival) atWork() bool {
	r.broker.mu.Lock()
	defer r.broker.mu.Unlock()
	return r.call.released == r.released && !slices.Contains(r.scheduler.releasing, r.call)
}

// yieldTo gives up the place of c, so that it doesn't block other processes, and waits for the release of the rival.
func (c *call) yieldTo(r *rival) error {
	c.leave(lock.ErrLocked)
	c.behindHolder = true

	ctx := c.ctx
	if c.Bounded {
		var cancel context.CancelFunc
		ctx, cancel = contexts.WithDeadline(ctx, c.overdueAt)
		defer cancel()
	}
	err := await(ctx, r.released)
	if err != nil && c.ctx.Err() == nil {
		return lock.ErrLocked
	}
	return err
}

func await(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
