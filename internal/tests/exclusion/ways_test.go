package exclusion

import (
	"context"
	"sync"

	"example.com/etcd/concurrency"
)

// handles has one handle of each type for a name, on the session of a Locks or on another one of its client.
type handles struct {
	name      string
	locks     *concurrency.Locks
	session   *concurrency.Session
	mutex     *concurrency.Mutex
	local     *concurrency.LocalMutex
	locker    sync.Locker
	rw        *concurrency.RWMutex
	multi     *concurrency.MultiMutex
	semaphore *concurrency.Semaphore
	election  *concurrency.Election
}

const permits = 2

func newHandles(locks *concurrency.Locks, s *concurrency.Session, name string) *handles {
	return &handles{
		name: name, locks: locks, session: s,
		mutex: concurrency.NewMutex(s, name), local: concurrency.NewLocalMutex(s, name), locker: concurrency.NewLocker(s, name),
		rw: concurrency.NewRWMutex(s, name), multi: concurrency.NewMultiMutex(s, name+"-other", name),
		semaphore: concurrency.NewSemaphore(s, name, permits), election: concurrency.NewElection(s, name),
	}
}

// A mode says with whom a holder may share the name.
type mode int

const (
	alone        mode = iota
	bySessionKey      // alone, by the key that forSession uses too
	forSession        // upstream's rule
	reading
	withPermit
)

// A way calls work if it gets the name.
type way struct {
	name string
	mode mode
	do   func(ctx context.Context, h *handles, work job) error
}

type job = func(context.Context) error

// between calls work between the two others. It releases even if ctx is done.
func between(ctx context.Context, acquire, work, release job) error {
	if err := acquire(ctx); err != nil {
		return err
	}
	_ = work(ctx)
	return release(context.WithoutCancel(ctx))
}

func locksDo(opts ...concurrency.LockOption) func(context.Context, *handles, job) error {
	return func(ctx context.Context, h *handles, work job) error {
		return h.locks.Do(ctx, h.name, func(ctx context.Context, _ *concurrency.Held) error { return work(ctx) }, opts...)
	}
}

func locksAcquire(opts ...concurrency.LockOption) func(context.Context, *handles, job) error {
	return func(ctx context.Context, h *handles, work job) error {
		held, err := h.locks.Acquire(ctx, h.name, opts...)
		if err != nil {
			return err
		}
		_ = work(ctx)
		return held.Release(context.WithoutCancel(ctx))
	}
}

// viaLocker is the one way that can't give up.
const viaLocker = "NewLocker"

var ways = []way{
	{"Mutex.Lock", forSession, func(c context.Context, h *handles, w job) error { return between(c, h.mutex.Lock, w, h.mutex.Unlock) }},
	{"Mutex.TryLock", forSession, func(c context.Context, h *handles, w job) error {
		return between(c, h.mutex.TryLock, w, h.mutex.Unlock)
	}},
	{"Election.Campaign", forSession, func(c context.Context, h *handles, w job) error {
		return between(c, func(c context.Context) error { return h.election.Campaign(c, "value") }, w, h.election.Resign)
	}},

	{"Mutex.Do", bySessionKey, func(c context.Context, h *handles, w job) error { return h.mutex.Do(c, w) }},
	{"Election.Lead", bySessionKey, func(c context.Context, h *handles, w job) error { return h.election.Lead(c, "value", w) }},
	{"LocalMutex.Lock", bySessionKey, func(c context.Context, h *handles, w job) error {
		return between(c, h.local.Lock, w, h.local.Unlock)
	}},
	{"LocalMutex.TryLock", bySessionKey, func(c context.Context, h *handles, w job) error {
		return between(c, h.local.TryLock, w, h.local.Unlock)
	}},
	{"LocalMutex.Do", bySessionKey, func(c context.Context, h *handles, w job) error { return h.local.Do(c, w) }},
	{viaLocker, bySessionKey, func(c context.Context, h *handles, w job) error {
		h.locker.Lock()
		defer h.locker.Unlock()
		return w(c)
	}},

	{"RWMutex.Lock", alone, func(c context.Context, h *handles, w job) error { return between(c, h.rw.Lock, w, h.rw.Unlock) }},
	{"RWMutex.TryLock", alone, func(c context.Context, h *handles, w job) error { return between(c, h.rw.TryLock, w, h.rw.Unlock) }},
	{"RWMutex.Do", alone, func(c context.Context, h *handles, w job) error { return h.rw.Do(c, w) }},
	{"MultiMutex.Lock", alone, func(c context.Context, h *handles, w job) error { return between(c, h.multi.Lock, w, h.multi.Unlock) }},
	{"MultiMutex.TryLock", alone, func(c context.Context, h *handles, w job) error {
		return between(c, h.multi.TryLock, w, h.multi.Unlock)
	}},
	{"MultiMutex.Do", alone, func(c context.Context, h *handles, w job) error { return h.multi.Do(c, w) }},
	{"Locks.Do", alone, locksDo()},
	{"Locks.Acquire", alone, locksAcquire()},
	{"Locks.Acquire with MaxWait", alone, locksAcquire(concurrency.MaxWait(0))},
	{"RunLeader", alone, func(c context.Context, h *handles, w job) error {
		return concurrency.RunLeader(c, h.session.Client(), h.name, "value", func(c context.Context, _ *concurrency.Election) error { return w(c) })
	}},

	{"RWMutex.RLock", reading, func(c context.Context, h *handles, w job) error { return between(c, h.rw.RLock, w, h.rw.RUnlock) }},
	{"RWMutex.TryRLock", reading, func(c context.Context, h *handles, w job) error { return between(c, h.rw.TryRLock, w, h.rw.RUnlock) }},
	{"RWMutex.RDo", reading, func(c context.Context, h *handles, w job) error { return h.rw.RDo(c, w) }},
	{"Locks.Do with Shared", reading, locksDo(concurrency.Shared())},

	{"Semaphore.Acquire", withPermit, func(c context.Context, h *handles, w job) error {
		return between(c, h.semaphore.Acquire, w, h.semaphore.Release)
	}},
	{"Semaphore.TryAcquire", withPermit, func(c context.Context, h *handles, w job) error {
		return between(c, h.semaphore.TryAcquire, w, h.semaphore.Release)
	}},
	{"Semaphore.Do", withPermit, func(c context.Context, h *handles, w job) error { return h.semaphore.Do(c, w) }},
	{"Locks.Acquire with Permits", withPermit, locksAcquire(concurrency.Permits(permits))},
}
