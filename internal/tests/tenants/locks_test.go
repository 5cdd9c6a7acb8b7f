package tenants

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

const name = "locks/job"

// A lock is a handle of any kind.
type lock struct {
	acquire, try, release func(context.Context) error // try is nil for an election
	do                    func(context.Context, func(context.Context) error) error
	ctx                   func() context.Context
}

type mutex interface {
	Lock(context.Context) error
	TryLock(context.Context) error
	Unlock(context.Context) error
	Do(context.Context, func(context.Context) error) error
	Ctx() context.Context
}

func lockOf(m mutex) lock { return lock{m.Lock, m.TryLock, m.Unlock, m.Do, m.Ctx} }

var kinds = map[string]func(p *process, name string) lock{
	"Mutex":      func(p *process, name string) lock { return lockOf(concurrency.NewMutex(p.session, name)) },
	"LocalMutex": func(p *process, name string) lock { return lockOf(concurrency.NewLocalMutex(p.session, name)) },
	"MultiMutex": func(p *process, name string) lock {
		return lockOf(concurrency.NewMultiMutex(p.session, name, name+"+"))
	},
	"Writer": func(p *process, name string) lock { return lockOf(concurrency.NewRWMutex(p.session, name)) },
	"Reader": func(p *process, name string) lock {
		m := concurrency.NewRWMutex(p.session, name)
		return lock{m.RLock, m.TryRLock, m.RUnlock, m.RDo, m.Ctx}
	},
	"Semaphore": func(p *process, name string) lock {
		s := concurrency.NewSemaphore(p.session, name, 1)
		return lock{s.Acquire, s.TryAcquire, s.Release, s.Do, s.Ctx}
	},
	"Election": func(p *process, name string) lock {
		e := concurrency.NewElection(p.session, name)
		campaign := func(ctx context.Context) error { return e.Campaign(ctx, "value") }
		lead := func(ctx context.Context, work func(context.Context) error) error { return e.Lead(ctx, "value", work) }
		return lock{campaign, nil, e.Resign, lead, e.Ctx}
	},
	"Locks":       func(p *process, name string) lock { return p.lock(name) },
	"LocksShared": func(p *process, name string) lock { return p.lock(name, concurrency.Shared()) },
}

// lock makes a name of the process's Locks look like a handle.
func (p *process) lock(name string, opts ...concurrency.LockOption) lock {
	var held *concurrency.Held
	acquire := func(more ...concurrency.LockOption) func(context.Context) error {
		return func(ctx context.Context) (err error) {
			held, err = p.locks.Acquire(ctx, name, append(more, opts...)...)
			return err
		}
	}
	return lock{
		acquire: acquire(), try: acquire(concurrency.MaxWait(0)),
		release: func(ctx context.Context) error { return held.Release(ctx) },
		ctx:     func() context.Context { return held.Ctx() },
		do: func(ctx context.Context, work func(context.Context) error) error {
			return p.locks.Do(ctx, name, func(ctx context.Context, _ *concurrency.Held) error { return work(ctx) }, opts...)
		},
	}
}

// eachKind plays a scenario for each kind of lock. Its function open returns a new handle.
func eachKind(t *testing.T, scenario func(u *tenant, kind string, open func(name string) lock)) {
	for kind, open := range kinds {
		t.Run(kind, func(t *testing.T) {
			run(t, func(u *tenant) { scenario(u, kind, func(name string) lock { return open(u.process, name) }) })
		})
	}
}

// queuesLocally reports whether the calls of a process for one name wait for each other, whatever their tenants.
func queuesLocally(kind string) bool { return kind == "LocalMutex" || kind == "Locks" }

// nameFor returns the name that the tenant uses in scenarios that take long.
func (u *tenant) nameFor(kind string) string {
	if queuesLocally(kind) {
		return name + "-" + u.name
	}
	return name
}

func TestLock_WaitsAndHolds(t *testing.T) {
	eachKind(t, func(u *tenant, kind string, open func(string) lock) {
		l, rival := open(u.nameFor(kind)), concurrency.NewMutex(u.outside, u.nameFor(kind))
		require.NoError(u.t, rival.Lock(u.t.Context()))
		if l.try != nil {
			require.ErrorIs(u.t, u.call(l.try), concurrency.ErrLocked)
		}
		require.ErrorIs(u.t, u.within(time.Second, l.acquire), context.DeadlineExceeded)

		u.waitsFor(l.acquire, rival.Unlock)
		require.ErrorIs(u.t, rival.TryLock(u.t.Context()), concurrency.ErrLocked)
		u.must(l.release)
		etcdtest.WaitKeys(u.t, u.outside.Client(), "locks/", 0)

		u.must(l.acquire)
		u.endsAt(l.ctx().Done(), u.deleteAll)
		_ = u.call(l.release) // only Locks reports the loss again
	})
}

func TestLock_ManyCalls(t *testing.T) {
	eachKind(t, func(u *tenant, kind string, open func(string) lock) {
		u.each(24, func(ctx context.Context, i int) error {
			if queuesLocally(kind) {
				i %= 12
			}
			name := fmt.Sprint(name, i)
			return open(name).do(ctx, func(context.Context) error {
				assert.NotEmpty(u.t, etcdtest.Keys(u.t, u.outside.Client(), name+"/"), "the holder has a key")
				return nil
			})
		})
	})
}

// The sweeper has to find the key of a join without a response, and a cleanup has to finish a release.
func TestLock_CleansUp(t *testing.T) {
	eachKind(t, func(u *tenant, _ string, open func(string) lock) {
		l := open(name)
		time.Sleep(u.patience) // so that the stalls of the tenants don't overlap
		u.must(l.acquire)
		u.network.Stall(2 * time.Second)
		_ = u.within(time.Second, l.release) // only some kinds report this failure
		time.Sleep(2 * time.Second)
		require.Empty(u.t, etcdtest.Keys(u.t, u.outside.Client(), "locks/"))

		u.atWork.Add(1) // the sweeper goes on reading
		u.network.Stall(2 * time.Second)
		require.Error(u.t, u.within(time.Second, l.acquire))
		time.Sleep(2 * time.Second)
	})
}
