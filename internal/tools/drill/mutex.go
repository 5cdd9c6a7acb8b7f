package main

import (
	"context"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/retry"
	"example.com/etcd/concurrency/internal/tests/library"
)

// mutexLocker uses the Mutex and the Election of either package, with the same options.
type mutexLocker struct {
	client *clientv3.Client
	lib    library.Library

	opening turn // guards session
	session library.Session

	mu    sync.Mutex      // guards names
	names map[string]turn // because a Mutex does not exclude the goroutines of its session
}

func newMutexLocker(client *clientv3.Client, lib library.Library) *mutexLocker {
	return &mutexLocker{client: client, lib: lib, opening: newTurn(), names: map[string]turn{}}
}

func (l *mutexLocker) do(ctx context.Context, name string, maxWait time.Duration, work func(context.Context, clientv3.Cmp) error) error {
	waiting, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	local := l.turnAt(name)
	if err := local.take(waiting); err != nil {
		return err
	}
	defer local.pass()
	session, err := l.liveSession(waiting)
	if err != nil {
		return err
	}
	mutex := session.NewMutex(name)
	if err := mutex.Lock(waiting); err != nil {
		return err
	}
	err = work(session.Ctx(), mutex.IsOwner())
	releasing, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_ = mutex.Unlock(releasing) // the work is done, so a failure shows only as a lock left held
	return err
}

func (l *mutexLocker) lead(ctx context.Context, name string, work func(context.Context) error) error {
	for ; ctx.Err() == nil; retry.Sleep(ctx, retryPause) {
		if session, err := l.liveSession(ctx); err == nil && session.NewElection(name).Campaign(ctx, "") == nil {
			_ = work(session.Ctx()) // returns when the session has ended
		}
	}
	return ctx.Err()
}

// liveSession returns the session, and opens one if there is none or it has ended.
func (l *mutexLocker) liveSession(ctx context.Context) (library.Session, error) {
	if err := l.opening.take(ctx); err != nil {
		return nil, err
	}
	defer l.opening.pass()
	if l.session != nil && l.session.Ctx().Err() == nil {
		return l.session, nil
	}
	// NewSession would grant the lease without a timeout.
	granting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	lease, err := l.client.Grant(granting, ttl)
	if err != nil {
		return nil, err
	}
	l.session, err = l.lib.Open(l.client, library.SessionOptions{TTL: ttl, Lease: lease.ID})
	return l.session, err
}

func (l *mutexLocker) turnAt(name string) turn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.names[name] == nil {
		l.names[name] = newTurn()
	}
	return l.names[name]
}

// A turn is a mutex whose waiters can give up.
type turn chan struct{}

func newTurn() turn { return make(turn, 1) }

func (t turn) take(ctx context.Context) error {
	select {
	case t <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (t turn) pass() { <-t }
