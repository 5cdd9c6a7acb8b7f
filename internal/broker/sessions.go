package broker

import (
	"cmp"
	"context"
	"fmt"
	"sync"

	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/errs"
	"example.com/etcd/concurrency/internal/lease"
	"example.com/etcd/concurrency/internal/lock"
	"example.com/etcd/concurrency/internal/rawclient"
)

// For a user other than root, etcd checks the permission for every key of a lease at each put with
// that lease. Such a user's places are therefore spread over several sessions. These stay open, because
// the lease is part of each key, and new keys would fill etcd's index.
const (
	maxLoad    = 32 // places on a session before another one is opened
	maxFurther = 255
)

// sessions are those of a Broker.
type sessions struct {
	client   *v3.Client
	options  lease.Config
	identity string
	invalid  error // what is wrong with the options
	spread   bool  // there may be further sessions
	group    lock.SessionGroup

	ctx    context.Context // canceled when the Broker is closed
	cancel context.CancelFunc
	first  *keeper

	mu      sync.Mutex // guards further; locked before the mutex of a keeper
	further []*keeper
}

func newSessions(client *v3.Client, o lease.Config, identity string, invalid error) *sessions {
	all := &sessions{client: client, options: o, identity: identity, invalid: invalid, spread: rawclient.MayHaveRole(client)}
	all.ctx, all.cancel = context.WithCancel(o.Ctx)
	all.options.Ctx = context.WithoutCancel(o.Ctx) // sessions last until their holders have released
	all.first = newKeeper(all)
	return all
}

// use waits for a session for one more place, see [keeper.use]. It never waits for a further one.
func (all *sessions) use(ctx context.Context) (*session, error) {
	s, err := all.first.use(ctx)
	if err != nil || !all.spread || s.load.Load() <= maxLoad {
		return s, err
	}
	if other := all.useFurther(s.load.Load() - 1); other != nil {
		s.unuse()
		return other, nil
	}
	return s, nil
}

// useFurther uses the first further session that has room. If none has, it uses the one with the least
// load, provided that is less than the first session's. It has as many opened as the load needs.
func (all *sessions) useFurther(first int64) *session {
	all.mu.Lock()
	defer all.mu.Unlock()
	var best *keeper
	least, total := first, first
	for _, k := range all.further {
		load, open := k.load()
		if total += load; open && load < least {
			best, least = k, load
		}
		if least < maxLoad {
			break
		}
	}
	if n := len(all.further); total >= maxLoad*int64(1+n) && n < maxFurther && all.ctx.Err() == nil {
		k := newKeeper(all)
		all.further = append(all.further, k)
		k.start()
	}
	if best == nil {
		return nil
	}
	return best.tryUse()
}

// closed returns the reason why there will be no further session, or nil.
func (all *sessions) closed() error {
	switch {
	case all.invalid != nil:
		return all.invalid
	case all.client.Ctx().Err() != nil:
		return fmt.Errorf("%w: %w", ErrClosed, lease.ErrClientClosed)
	case all.ctx.Err() != nil:
		return ErrClosed
	}
	return nil
}

func (all *sessions) health() error {
	if err := all.closed(); err != nil {
		return err
	}
	if err := all.first.health(); err != nil {
		// Not wrapped, because the timeout of a session must not look like the caller's.
		return fmt.Errorf("%w at %v: %v", ErrUnavailable, all.client.Endpoints(), err)
	}
	return nil
}

// explain returns the reason for the failure of a call with the context ctx. Its requests may have
// been canceled by the caller, by Close, or because their time was up.
func (all *sessions) explain(ctx context.Context, err error) error {
	switch {
	case err != context.Canceled && err != context.DeadlineExceeded:
		return err
	case ctx.Err() != nil:
		return errs.Join(ctx.Err(), all.health())
	}
	return cmp.Or(all.health(), errNoResponse)
}

func (all *sessions) close(ctx context.Context) (err error) {
	all.cancel()
	all.first.start()
	all.mu.Lock()
	keepers := append([]*keeper{all.first}, all.further...)
	all.mu.Unlock()
	// A deferred Close often gets the context whose end has begun the shutdown.
	bound, cancel := contexts.WithGrace(ctx, lock.CleanupWait)
	defer cancel()
	for _, k := range keepers {
		select {
		case <-k.done:
			err = cmp.Or(err, k.err)
		case <-bound.Done():
			return ctx.Err()
		}
	}
	return err
}
