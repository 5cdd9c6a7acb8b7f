package twins

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"example.com/etcd/concurrency/internal/tests/library"
)

const (
	ttl        = 30 * time.Second
	ttlSeconds = int(ttl / time.Second)
	ms         = time.Millisecond
)

// A program uses only upstream's API, and sleeps in virtual time for its work. Each of its processes gets a call at each
// interval.
type program struct {
	name      string
	processes int
	interval  time.Duration
	repeats   int  // further calls that follow each of these without a pause
	parallel  bool // calls don't wait for earlier ones

	start     func(*process) handler
	bystander func(*process) // if not nil, runs in one more process, which gets no calls

	givesLease bool // see the exception in the package comment
}

// A handler serves one call.
type handler func(*call) error

var programs = []program{
	{name: "free", processes: 1, interval: 80 * ms, parallel: true, start: onSession(lockOwnName)},
	{name: "pairs", processes: 2, interval: 200 * ms, parallel: true, start: onSession(lockInPairs)},
	{name: "hot", processes: 16, interval: 8 * time.Second, repeats: 4, start: onSession(lockOneName)},
	{name: "trylock", processes: 3, interval: 500 * ms, start: onSession(tryFewNames)},
	{name: "sessions", processes: 3, interval: time.Second, start: stateless(lockOnNewSession)},
	{name: "locker", processes: 3, interval: time.Second, start: stateless(useLocker)},
	{name: "lease", processes: 1, interval: 500 * ms, parallel: true, start: lockOnOwnLease, givesLease: true},
	{name: "election", processes: 2, interval: 2 * time.Second, start: onSession(leadBriefly), bystander: observe},
	{name: "counter", processes: 2, interval: 2 * time.Second, start: stateless(incrementOneKey)},
	{name: "disjoint", processes: 1, interval: 200 * ms, parallel: true, start: stateless(incrementOwnKey)},
}

func stateless(h handler) func(*process) handler {
	return func(*process) handler { return h }
}

// onSession serves all calls of a process with its current session.
func onSession(serve func(*call, library.Session) error) func(*process) handler {
	return func(p *process) handler {
		sessions := keepSession(p)
		return func(c *call) error {
			s, err := sessions.current(c.ctx)
			if err != nil {
				return err
			}
			return serve(c, s)
		}
	}
}

// hold locks m for d. It unlocks without a deadline.
func hold(ctx context.Context, m library.Mutex, d time.Duration) error {
	if err := m.Lock(ctx); err != nil {
		return err
	}
	time.Sleep(d)
	return m.Unlock(context.Background())
}

// lockOwnName never has to wait. It unlocks with the context of the call, which may have ended.
func lockOwnName(c *call, s library.Session) error {
	m := s.NewMutex(c.lockName(c.number))
	if err := m.Lock(c.ctx); err != nil {
		return err
	}
	time.Sleep(200 * ms)
	return m.Unlock(c.ctx)
}

// lockInPairs has one waiter for each of many names.
func lockInPairs(c *call, s library.Session) error {
	return hold(c.ctx, s.NewMutex(c.lockName(c.number)), time.Second)
}

// lockOneName has many waiters for one name.
func lockOneName(c *call, s library.Session) error {
	return hold(c.ctx, s.NewMutex(c.lockName(0)), 2*ms)
}

// tryFewNames lets the first two processes try the same name, and the third another.
func tryFewNames(c *call, s library.Session) error {
	m := s.NewMutex(c.lockName((c.number + c.id/2) % 4))
	if err := m.TryLock(c.ctx); err != nil {
		return err
	}
	time.Sleep(100 * ms)
	return m.Unlock(context.Background())
}

// lockOnNewSession gives its session the context of the call.
func lockOnNewSession(c *call) error {
	s, err := c.lib.Open(c.client, library.SessionOptions{TTL: ttlSeconds, Ctx: c.ctx})
	if err != nil {
		return err
	}
	defer s.Close()
	return hold(c.ctx, s.NewMutex(c.lockName(0)), 100*ms)
}

// useLocker has no use for a context. It holds for so long that somebody is nearly always waiting.
func useLocker(c *call) error {
	s, err := c.lib.Open(c.client, library.SessionOptions{TTL: ttlSeconds})
	if err != nil {
		return err
	}
	defer s.Close()

	locker := s.NewLocker(c.lockName(0))
	locker.Lock()
	time.Sleep(700 * ms)
	locker.Unlock()
	return nil
}

// lockOnOwnLease opens a session for each call, on a lease that the process renews itself. It gives NewSession no context,
// because upstream's never waits with a lease.
func lockOnOwnLease(p *process) handler {
	leases := keepLease(p)
	return func(c *call) error {
		lease, err := leases.current(c.ctx)
		if err != nil {
			return err
		}

		began := time.Now()
		s, err := c.lib.Open(c.client, library.SessionOptions{TTL: ttlSeconds, Lease: lease})
		c.leaseWait = time.Since(began)
		if err != nil {
			return err
		}
		defer s.Orphan()
		return hold(c.ctx, s.NewMutex(c.lockName(c.number)), 100*ms)
	}
}

// leadBriefly proclaims a few values in a row, and resigns at once, which leaves an observer little time to see them.
func leadBriefly(c *call, s library.Session) error {
	e := s.NewElection(c.lockName(0))
	if err := e.Campaign(c.ctx, "elected"); err != nil {
		return err
	}
	defer e.Resign(context.Background())

	time.Sleep(300 * ms)
	for i := range 3 {
		value := fmt.Sprintf("process %d, call %d, value %d", c.id, c.number, i)
		if err := e.Proclaim(c.ctx, value); err != nil {
			return err
		}
		c.tally.update(func() { c.tally.proclaimed = append(c.tally.proclaimed, value) })
	}
	return nil
}

// observe follows the election of leadBriefly, and starts over whenever its channel is closed.
func observe(p *process) {
	sessions := keepSession(p)
	for p.life.Err() == nil {
		s, err := sessions.current(p.life)
		if err != nil {
			return
		}
		for leader := range s.NewElection(p.lockName(0)).Observe(p.life) {
			p.tally.update(func() { p.tally.observed[string(leader.Kvs[0].Value)] = true })
		}
		time.Sleep(time.Second)
	}
}

// incrementOneKey runs four transactions at once, which conflict with each other and with those of the other process.
func incrementOneKey(c *call) error {
	var errs [4]error
	var wg sync.WaitGroup
	for i := range errs {
		wg.Go(func() { errs[i] = increment(c, "counter") })
	}
	wg.Wait()
	return errors.Join(errs[:]...)
}

func incrementOwnKey(c *call) error { return increment(c, fmt.Sprint("counter of call ", c.number)) }

func increment(c *call, key string) error {
	_, err := c.lib.Transact(c.client, func(stm library.STM) error {
		n, _ := strconv.Atoi(stm.Get(key)) // a missing key counts as 0
		stm.Put(key, strconv.Itoa(n+1))
		return nil
	}, library.TxnOptions{Ctx: c.ctx})
	return err
}
