package recovery_test

import (
	"context"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/tests/library"
)

// A process has a client of its own, and uses one of the two libraries in virtual time.
type process struct {
	t      *testing.T
	lib    library.Library
	client *clientv3.Client

	shared chan library.Session // has the session of all calls, or nil, unless a call is looking at it
}

func newProcess(t *testing.T, lib library.Library, client *clientv3.Client) *process {
	p := &process{t: t, lib: lib, client: client, shared: make(chan library.Session, 1)}
	p.shared <- nil
	return p
}

func (p *process) open(ctx context.Context) (library.Session, error) {
	return p.lib.Open(p.client, library.SessionOptions{TTL: int(ttl.Seconds()), Ctx: ctx})
}

// session returns the session that all calls share. It replaces one that has ended.
func (p *process) session() (library.Session, error) {
	s := <-p.shared
	if s != nil && s.Ctx().Err() == nil {
		p.shared <- s
		return s, nil
	}

	s, err := p.open(p.t.Context())
	if err != nil {
		p.shared <- nil
		return nil, err
	}
	p.shared <- s
	return s, nil
}

func (p *process) newLocks(opts ...concurrency.SessionOption) *concurrency.Locks {
	locks := concurrency.NewLocks(p.client, append(opts, concurrency.WithTTL(int(ttl.Seconds())))...)
	p.t.Cleanup(func() { locks.Close(context.Background()) })
	return locks
}

// keepRunning runs f in the background until the test ends, and again a second after it has returned.
func (p *process) keepRunning(f func(context.Context) error) {
	var running sync.WaitGroup
	p.t.Cleanup(running.Wait)
	running.Go(func() {
		for ctx := p.t.Context(); ctx.Err() == nil; time.Sleep(time.Second) {
			_ = f(ctx) // a disturbance may make it fail
		}
	})
}
