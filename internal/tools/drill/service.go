package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/failover"
	"example.com/etcd/concurrency/internal/retry"
)

const (
	// replicas is the size of a service. The first replica is idle, and the others share the calls.
	replicas = 3
	// retryPause is how long a replica waits before it asks again for the idle lock or the leadership.
	retryPause = 100 * time.Millisecond
)

var errGuard = errors.New("the guard of the write has failed")

// A service is a subject under a load.
type service struct {
	subject  subject
	load     load
	replicas []replica
	record   record
}

type replica struct {
	client *clientv3.Client
	locker
}

// start connects the replicas, and returns when the idle one holds its lock and leads. The service
// runs until ctx ends.
func (s *service) start(ctx context.Context, c *cluster) error {
	for range replicas {
		// A real service has no meter, so it must not keep the library from sharing requests.
		opts := concurrency.Passive(grpc.WithStatsHandler(&meter{record: &s.record}))
		if s.subject.failover {
			opts = append(opts, failover.DialOptions()...)
		}
		client, err := c.connect(ctx, opts)
		if err != nil {
			return err
		}
		s.replicas = append(s.replicas, replica{client, s.subject.newLocker(client)})
		go s.watch(ctx, client)
	}
	s.compete(ctx, s.replicas[0])
	for !s.record.isHeld(s.key("idle")) || !s.record.isHeld(s.key("leader")) {
		if retry.Sleep(ctx, 10*time.Millisecond); ctx.Err() != nil {
			return context.Cause(ctx)
		}
	}
	s.compete(ctx, s.replicas[1])
	for _, r := range s.replicas[1:] { // opens their sessions
		if err := r.do(ctx, s.key("first"), time.Hour, func(context.Context, clientv3.Cmp) error { return nil }); err != nil {
			return err
		}
	}
	return nil
}

// compete makes r ask for the idle lock and the leadership, and keep them, until ctx ends.
func (s *service) compete(ctx context.Context, r replica) {
	keep := func(held context.Context, name string, lost func(error)) error {
		defer s.record.hold(held, name)()
		<-held.Done()
		lost(context.Cause(held))
		return held.Err()
	}
	go func() {
		for name := s.key("idle"); ctx.Err() == nil; retry.Sleep(ctx, retryPause) {
			_ = r.do(ctx, name, time.Hour, func(held context.Context, _ clientv3.Cmp) error {
				return keep(held, name, s.record.lostIdleLock)
			})
		}
	}()
	go func() {
		name := s.key("leader")
		s.record.stoppedCampaigning(r.lead(ctx, name, func(held context.Context) error {
			return keep(held, name, s.record.lostLeadership)
		}))
	}()
}

// serve begins calls from now until end, and returns when all have returned. It records those that are
// due at onset or later.
func (s *service) serve(ctx context.Context, onset, end time.Time) {
	var calls sync.WaitGroup
	defer calls.Wait()
	for n, due := range s.load.schedule(time.Now(), onset, end) {
		if retry.Sleep(ctx, time.Until(due)); ctx.Err() != nil {
			return
		}
		if s.load.oneName {
			n = 0
		}
		r, name := s.replicas[1+rand.N(replicas-1)], s.callPrefix()+strconv.Itoa(n)
		calls.Go(func() {
			if c := s.call(ctx, r, name, due); !due.Before(onset) {
				s.record.add(c)
			}
		})
	}
}

// call takes a lock, writes under its guard, and releases it.
func (s *service) call(ctx context.Context, r replica, name string, due time.Time) call {
	c := call{due: due}
	c.err = r.do(ctx, name, timeout, func(ctx context.Context, owner clientv3.Cmp) error {
		c.acquired = true
		defer s.record.hold(ctx, name)()
		writing, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		resp, err := r.client.Txn(writing).If(owner).Then(clientv3.OpPut(s.key("data"), name)).Commit()
		if err == nil && !resp.Succeeded {
			err = errGuard
		}
		c.lost = err == errGuard || ctx.Err() != nil
		return err
	})
	c.lost = c.lost || errors.Is(c.err, concurrency.ErrLockLost)
	c.took = time.Since(due)
	return c
}

// key returns a name that no other service uses.
func (s *service) key(name string) string { return concurrency.Name(s.subject.name, s.load.name, name) }

// callPrefix is how the names of the service's calls begin, and no other keys.
func (s *service) callPrefix() string { return s.key("calls") + "/" }
