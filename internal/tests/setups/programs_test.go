package setups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"example.com/etcd/concurrency/internal/tests/library"
)

// A program uses a package in an ordinary way, in virtual time. It calls [run.midway] once, and gives each of its
// calls a name of its own.
type program struct {
	name string
	run  func(*run)
}

var programs = []program{
	{"session per lock", sessionPerLock},
	{"many locks", manyLocks},
	{"contended lock", contendedLock},
	{"TryLock", tryLock},
	{"Locker", locker},
	{"election", election},
	{"transactions", transactions},
	{"long work", longWork},
	{"handed lease", handedLease},
}

// job is the name of the lock or election.
const job = home + "job"

func sessionPerLock(r *run) {
	round := func(prefix string, work func()) {
		r.withSession(prefix, library.SessionOptions{}, func(s library.Session) {
			r.withLock(prefix, s.NewMutex(job), work)
		})
	}
	round("first ", r.midway)
	round("second ", func() {})
}

// manyLocks has enough concurrent calls for them to share requests.
func manyLocks(r *run) {
	r.withSession("", library.SessionOptions{}, func(s library.Session) {
		locks := make([]library.Mutex, 32)
		for i := range locks {
			locks[i] = s.NewMutex(fmt.Sprint(job, "/", i))
		}
		if r.call("Lock", together(locks, library.Mutex.Lock)) {
			r.check("all locks have a key", r.count(r.namespace+job) == len(locks))
			r.midway()
			r.call("Unlock", together(locks, library.Mutex.Unlock))
		}
	})
}

func contendedLock(r *run) {
	r.withSession("", library.SessionOptions{}, func(s library.Session) {
		release := r.rival()
		m := s.NewMutex(job)
		waiter := r.begin(m.Lock)
		time.Sleep(pause)
		r.midway()
		time.Sleep(pause)
		r.check("the rival holds alone", waiter.Running() || waiter.Err() != nil)
		release()
		if r.await("Lock", waiter) {
			r.call("Unlock", m.Unlock)
		}
	})
}

func tryLock(r *run) {
	r.withSession("", library.SessionOptions{}, func(s library.Session) {
		release := r.rival()
		m := s.NewMutex(job)
		r.call("busy TryLock", func(ctx context.Context) error {
			if err := m.TryLock(ctx); err != r.lib.ErrLocked {
				return cmp.Or(err, errors.New("there are two holders"))
			}
			return nil
		})
		release()
		r.midway()
		if r.call("free TryLock", m.TryLock) {
			r.call("Unlock", m.Unlock)
		}
	})
}

func locker(r *run) {
	r.withSession("", library.SessionOptions{}, func(s library.Session) {
		l := s.NewLocker(job)
		if r.call("Lock", func(context.Context) error { l.Lock(); return nil }) {
			r.midway()
			r.call("Unlock", func(context.Context) error { l.Unlock(); return nil })
		}
	})
}

func election(r *run) {
	r.withSession("", library.SessionOptions{}, func(s library.Session) {
		e := s.NewElection(job)
		if !r.call("Campaign", func(ctx context.Context) error { return e.Campaign(ctx, "old") }) {
			return
		}
		defer r.call("Resign", e.Resign)

		observing, stop := context.WithCancel(r.ctx)
		defer stop()
		leaders := e.Observe(observing)
		observe := func(want string) func(context.Context) error {
			return func(context.Context) error {
				resp, ok := <-leaders
				if !ok {
					return errors.New("the channel is closed")
				}
				return expect(string(resp.Kvs[0].Value), want)
			}
		}
		r.call("first Observe", observe("old"))
		time.Sleep(pause)
		r.midway()
		if !r.call("Proclaim", func(ctx context.Context) error { return e.Proclaim(ctx, "new") }) {
			return
		}
		r.call("second Observe", observe("new"))
		time.Sleep(2 * pause) // after which this package no longer trusts that etcd has a leader
		r.call("Leader", func(ctx context.Context) error {
			resp, err := e.Leader(ctx)
			if err != nil {
				return err
			}
			return expect(string(resp.Kvs[0].Value), "new")
		})
	})
}

func transactions(r *run) {
	const from, to = job + "/from", job + "/to"
	defer r.deleteKeys(r.namespace + job)
	r.put(r.namespace+from, "coin")
	transact := func(name string, f func(library.STM) error) bool {
		return r.call(name, func(context.Context) error {
			_, err := r.lib.Transact(r.client, f, library.TxnOptions{Ctx: r.optionCtx()})
			return err
		})
	}
	midway := sync.OnceFunc(r.midway)
	moved := transact("writing NewSTM", func(stm library.STM) error {
		coin := stm.Get(from)
		midway()
		stm.Del(from)
		stm.Put(to, coin)
		return nil
	})
	if moved {
		transact("reading NewSTM", func(stm library.STM) error { return expect(stm.Get(to), "coin") })
	}
}

// longWork holds a lock for longer than the TTL.
func longWork(r *run) {
	const ttl = 6
	r.withSession("", library.SessionOptions{TTL: ttl}, func(s library.Session) {
		r.withLock("", s.NewMutex(job), func() {
			r.midway()
			time.Sleep(ttl*time.Second + 3*pause)
			held, ended := r.count(r.namespace+job) == 1, s.Ctx().Err() != nil
			r.check("the lock is still held", held)
			r.check("the session lives", !ended)
			r.check("a loss ends the session", held || ended)
			r.check("its context ends the session", cmp.Or(r.optionCtx(), r.client.Ctx()).Err() == nil || ended)
		})
	})
}

// handedLease takes a lock with one session, and releases it with another on the same lease.
func handedLease(r *run) {
	first, ok := r.open("first ", library.SessionOptions{})
	if !ok {
		return
	}
	r.call("first Lock", first.NewMutex(job).Lock)
	r.call("Orphan", func(context.Context) error { first.Orphan(); return nil })
	r.midway()
	r.withSession("second ", library.SessionOptions{Lease: first.Lease()}, func(s library.Session) {
		r.withLock("second ", s.NewMutex(job), func() {})
	})
}

// open opens a session. Here and below, the prefix begins the names of the calls.
func (r *run) open(prefix string, o library.SessionOptions) (library.Session, bool) {
	o.Ctx = r.optionCtx()
	var s library.Session
	opened := r.call(prefix+"NewSession", func(context.Context) (err error) {
		s, err = r.lib.Open(r.client, o)
		return err
	})
	if !opened {
		return nil, false
	}
	return s, true
}

func (r *run) withSession(prefix string, o library.SessionOptions, use func(library.Session)) {
	if s, ok := r.open(prefix, o); ok {
		use(s)
		r.call(prefix+"Close", func(context.Context) error { return s.Close() })
	}
}

func (r *run) withLock(prefix string, m library.Mutex, work func()) {
	if r.call(prefix+"Lock", m.Lock) {
		work()
		r.call(prefix+"Unlock", m.Unlock)
	}
}

// rival takes the lock as another process would.
func (r *run) rival() (release func()) {
	key := r.namespace + job + "/rival"
	r.put(key, "")
	return func() { r.deleteKeys(key) }
}

// together returns a call of a method of all locks at once, which returns the first error.
func together(locks []library.Mutex, method func(library.Mutex, context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		errs := make([]error, len(locks))
		var wg sync.WaitGroup
		for i, m := range locks {
			wg.Go(func() { errs[i] = method(m, ctx) })
		}
		wg.Wait()
		return cmp.Or(errs...)
	}
}

func expect(got, want string) error {
	if got != want {
		return fmt.Errorf("got %q instead of %q", got, want)
	}
	return nil
}
