package workload

import (
	"context"
	"errors"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// This file has the work in which one process after another runs on a lease, and finds the keys of its predecessors. Like
// the work of succession.go, it checks itself.

// A lineage is the processes of one lease. Nobody else uses their lock, so only their own keys can be in the way.
type lineage struct {
	name   string
	lease  clientv3.LeaseID // 0 until the first process has a session
	began  time.Duration
	failed bool // a call has failed, so its requests may still arrive, and its process may still be running
}

// A bequest is a handle of any kind, with its way to acquire.
type bequest struct {
	handle interface {
		handle
		Rev() int64
	}
	acquire func(context.Context) error
}

func (w *worker) drawBequest(s *concurrency.Session, name string) bequest {
	mutex, local := concurrency.NewMutex(s, name), concurrency.NewLocalMutex(s, name)
	rw, semaphore := concurrency.NewRWMutex(s, name), concurrency.NewSemaphore(s, name, 1+w.rnd.IntN(2))
	several := concurrency.NewMultiMutex(s, pick(w.rnd, [][]string{{name, name + "-other"}, {name + "-other", name}})...)
	election := concurrency.NewElection(s, name)
	campaign := func(ctx context.Context) error { return election.Campaign(ctx, w.value()) }

	return pick(w.rnd, []bequest{
		{mutex, mutex.Lock},
		{mutex, mutex.TryLock},
		{local, local.Lock},
		{election, campaign},
		{rw, rw.Lock},
		{rw, rw.RLock},
		{rw, rw.TryRLock},
		{semaphore, semaphore.Acquire},
		{semaphore, semaphore.TryAcquire},
		{multi{several}, several.Lock},
		{multi{several}, several.TryLock},
	})
}

// handKeysOn runs a few processes on one lease. Each acquires the same lock in its own way, and ends without a release.
func (w *worker) handKeysOn(ctx context.Context) {
	l := &lineage{name: handed + w.value(), began: w.Now()}
	defer func() { w.revokeHanded(l.lease) }()

	for range 2 + w.rnd.IntN(4) {
		client, err := w.ConnectBeside(context.Background(), w.Name, w.dialOptions()...)
		if err != nil {
			return
		}
		defer client.Close()
		w.Plan.Apply(client)

		s, err := concurrency.NewSession(client, concurrency.WithLease(l.lease), concurrency.WithTTL(slices.Max(w.Plan.TTLs)))
		if err != nil {
			return
		}
		l.lease = undisclosedLease(s)

		// A process that holds has to exit, because the package spares the keys that any open client of the program holds.
		// One that has failed lives on, and keeps looking for the keys of its joins.
		if held := w.inherit(ctx, l, s); held {
			client.Close()
		} else {
			s.Orphan()
		}
	}
}

// inherit acquires the lock of a lineage and holds it for a while. It reports whether it has got the lock.
func (w *worker) inherit(ctx context.Context, l *lineage, s *concurrency.Session) (held bool) {
	b := w.drawBequest(s, l.name)
	inheritedUpTo, _ := w.Revision()

	ample := 2*w.Plan.LongestTTL() + 10*time.Second
	limit := pick(w.rnd, []time.Duration{ample, ample, between(w.rnd, time.Millisecond, w.Plan.ShortestTTL()/2)})
	err := w.call(ctx, call{op: InheritKeys, name: l.name, limit: limit}, b.acquire)

	blocked := errors.Is(err, concurrency.ErrLocked) || errors.Is(err, context.DeadlineExceeded) && limit == ample
	if blocked && !l.failed {
		w.ifUndisturbed("succession", Span{l.began, w.Now()}, func(_, _ time.Duration) {
			w.violate("succession", "a %T of %q was blocked by the keys that it had inherited: %v", b.handle, l.name, err)
		})
	}
	if err != nil {
		l.failed = true
		return false
	}

	guards := guardsOf(b.handle)
	token := max(b.handle.Rev(), 0) // read second, so that 0 shows the guards to be those of a lost lock
	Pause(ctx, w.holdTime())

	// A failed call may have begun to delete a ticket before the successor continued with it.
	safe := token > inheritedUpTo || token != 0 && !l.failed
	w.judgedIf("succession", safe)
	if safe && w.deletedWithItsLeaseAlive(l.lease, guards) {
		w.violate("succession", "the key of %q with token %d, which a %T held, was deleted", l.name, token, b.handle)
	}
	return true
}

// InheritKeys is the operation of a process that acquires a lock on the lease of its predecessors.
const InheritKeys = "acquire on an inherited lease"
