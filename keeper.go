package concurrency

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/batch"
	"example.com/etcd/concurrency/internal/retry"
)

// keeper keeps a session open for [Locks], from its first use until it is closed.
type keeper struct {
	client  *v3.Client
	options sessionOptions
	trace   *tracing // for the calls, which may outlast sessions
	invalid error    // what is wrong with the options

	ctx    context.Context // canceled when the Locks is closed
	cancel context.CancelFunc
	start  func()
	done   chan struct{} // closed when all sessions are closed
	err    error         // of closing the last one

	mu      sync.Mutex    // guards the fields below
	current *keptSession  // nil while there is none
	failure error         // why there is none
	refused bool          // failure is a permanent error of etcd
	changed chan struct{} // closed and replaced when the fields above change
}

// keptSession is a session of a keeper.
type keptSession struct {
	*Session
	batcher *batch.Batcher
	users   sync.WaitGroup // calls that hold or acquire a lock
	lent    atomic.Bool    // the program has it, and may hold other locks with it
}

// maxReopenPause bounds the pause between two attempts to open a session.
const maxReopenPause = 2 * time.Second

func newKeeper(client *v3.Client, o sessionOptions) *keeper {
	k := &keeper{
		client: client, trace: newTracing(o.trace, v3.NoLease), failure: errors.New("the first session is not open yet"),
		done: make(chan struct{}), changed: make(chan struct{}),
	}
	if o.leaseID != v3.NoLease || o.leaders != nil || o.status != nil {
		k.invalid = errors.New("concurrency: NewLocks: WithLease, WithLeaders and WithStatus are not options of Locks")
	}
	if k.trace != nil {
		o.trace, o.hooks = &k.trace.Trace, k.trace.hookQueue
	}
	k.ctx, k.cancel = context.WithCancel(o.ctx)
	o.ctx = context.WithoutCancel(o.ctx) // sessions last until their holders have released
	k.options = o
	k.start = sync.OnceFunc(func() { go k.run() })
	return k
}

// run opens one session after the other.
func (k *keeper) run() {
	defer close(k.done)
	defer context.AfterFunc(k.client.Ctx(), k.cancel)()
	var retiring sync.WaitGroup
	defer retiring.Wait()
	var last *keptSession
	for pause := time.Duration(0); k.closed() == nil; retry.Sleep(k.ctx, retry.Jitter(pause)) {
		pause = min(2*pause+10*time.Millisecond, maxReopenPause)
		s, err := open(k.ctx, k.client, k.options)
		if err != nil {
			k.publish(nil, err, !retry.Transient(err))
			continue
		}
		// Not earlier, because only now is a server known to respond.
		if lost := last; lost != nil {
			retiring.Go(func() { _ = k.retire(lost) }) // after an error the lease expires
		}
		last = &keptSession{Session: s, batcher: newBatcher(s.lease)}
		opened := time.Now()
		k.publish(last, nil, false)
		select {
		case <-s.Done():
		case <-k.ctx.Done():
		}
		k.publish(nil, cmp.Or(context.Cause(s.ctx), ErrClosed), false)
		if time.Since(opened) > pause {
			pause = 0
		}
	}
	if last != nil {
		k.err = k.retire(last)
	}
}

func (k *keeper) publish(s *keptSession, failure error, refused bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.current, k.failure, k.refused = s, failure, refused
	close(k.changed)
	k.changed = make(chan struct{})
}

// retire revokes the lease of a session when nobody works under it any more. Doing so earlier would
// take the safety margin away from the holders.
func (k *keeper) retire(s *keptSession) error {
	s.users.Wait()
	if s.lent.Load() && context.Cause(s.ctx) == ErrDeadline {
		retry.Sleep(k.client.Ctx(), time.Until(s.Deadline())+k.options.margin)
	}
	return s.Close()
}

// use waits for a session. The caller calls users.Done when it holds nothing on it any more.
func (k *keeper) use(ctx context.Context) (*keptSession, error) {
	k.start()
	for {
		if err := cmp.Or(k.closed(), ctx.Err()); err != nil {
			return nil, err
		}
		k.mu.Lock()
		s, failure, refused, changed := k.current, k.failure, k.refused, k.changed
		alive := s != nil && s.ctx.Err() == nil
		if alive {
			s.users.Add(1)
		}
		k.mu.Unlock()
		switch {
		case alive:
			return s, nil
		case refused:
			return nil, failure
		}
		select {
		case <-changed:
		case <-ctx.Done():
		case <-k.ctx.Done():
		case <-k.done:
		}
	}
}

// closed returns the reason why there will be no further session, or nil.
func (k *keeper) closed() error {
	switch {
	case k.invalid != nil:
		return k.invalid
	case k.client.Ctx().Err() != nil:
		return fmt.Errorf("%w: %w", ErrClosed, ErrClientClosed)
	case k.ctx.Err() != nil:
		return ErrClosed
	}
	return nil
}

func (k *keeper) health() error {
	if err := k.closed(); err != nil {
		return err
	}
	k.start()
	k.mu.Lock()
	s, err := k.current, k.failure
	k.mu.Unlock()
	if s != nil {
		err = s.Health()
	}
	if err == nil {
		return nil
	}
	// Not wrapped, because the timeout of a session must not look like the caller's.
	return fmt.Errorf("%w at %v: %v", ErrUnavailable, k.client.Endpoints(), err)
}

// explain returns the reason for the failure of a call with the context ctx. Its requests may have
// been canceled by the caller, by Close, or because their time was up.
func (k *keeper) explain(ctx context.Context, err error) error {
	switch {
	case err != context.Canceled && err != context.DeadlineExceeded:
		return err
	case ctx.Err() != nil:
		return joinErrors(ctx.Err(), k.health())
	}
	return cmp.Or(k.health(), ErrUnavailable)
}

func (k *keeper) close(ctx context.Context) error {
	k.cancel()
	k.start()
	// A deferred Close often gets the context whose end has begun the shutdown.
	bound, cancel := lingering(ctx)
	defer cancel()
	select {
	case <-k.done:
		return k.err
	case <-bound.Done():
		return ctx.Err()
	}
}
