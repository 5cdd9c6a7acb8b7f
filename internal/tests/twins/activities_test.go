package twins

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/tests/library"
)

// An activity is what all calls of one client are doing, in virtual time, when a fault begins. The calls have no deadline,
// and only askWithMaxWait repeats one that has failed, so the load is the library's own.
type activity struct {
	name  string
	start func(*trial) task

	brief    bool // its calls are timed by the fault, so it has no cells without one
	onlyHere bool // upstream has no such API
}

// A task is the call with the number i.
type task func(i int)

// In a name, "-1" says that the calls share one session, and "-n" that each has its own.
var activities = []activity{
	{name: "wait-1", start: oneSession(wait)},
	{name: "wait-n", start: ownSessions(waitForOneName)},
	{name: "hold-1", start: oneSession(holdThroughout)},
	{name: "hold-n", start: ownSessions(holdThroughout)},
	{name: "campaign-n", start: ownSessions(campaign)},
	{name: "locker-1", start: oneSession(waitWithLocker)},
	{name: "locker-n", start: ownSessions(waitWithLocker)},
	{name: "observe-1", start: oneSession(observeThroughout)},

	{name: "NewSession", start: openDuringFault, brief: true},
	{name: "Lock-1", start: oneSession(lockDuringFault), brief: true},
	{name: "Unlock-1", start: oneSession(unlockDuringFault), brief: true},
	{name: "timedout-1", start: oneSession(giveUp), brief: true},
	{name: "closed-n", start: ownSessions(giveUp), brief: true},
	{name: "stm-read", start: transact(readDuringFault), brief: true},
	{name: "stm-commit", start: transact(commitDuringFault), brief: true},

	{name: "Do-wait", start: doOn(takenName), onlyHere: true},
	{name: "Do-hold", start: doOn(freeName), onlyHere: true},
	{name: "Do-MaxWait", start: askWithMaxWait, onlyHere: true},
	{name: "leader", start: runLeaderOn(freeName), onlyHere: true},
	{name: "standby", start: runLeaderOn(takenName), onlyHere: true},
}

// A sessionTask is a task that needs a session.
type sessionTask func(tr *trial, s library.Session, i int)

func (tr *trial) openSession() (library.Session, error) {
	return tr.lib.Open(tr.client, library.SessionOptions{TTL: ttlSeconds})
}

func oneSession(f sessionTask) func(*trial) task {
	return func(tr *trial) task {
		s, err := tr.openSession()
		require.NoError(tr.t, err)
		return func(i int) { f(tr, s, i) }
	}
}

// ownSessions closes each session when its call has returned.
func ownSessions(f sessionTask) func(*trial) task {
	return func(tr *trial) task {
		return func(i int) {
			s, err := tr.openSession()
			if err != nil {
				return
			}
			defer s.Close()
			f(tr, s, i)
		}
	}
}

func awaitEither(a, b <-chan struct{}) {
	select {
	case <-a:
	case <-b:
	}
}

func wait(tr *trial, s library.Session, i int) {
	m := s.NewMutex(takenName(i))
	if m.Lock(tr.ctx) == nil {
		m.Unlock(tr.ctx)
	}
}

func waitForOneName(tr *trial, s library.Session, _ int) { wait(tr, s, 0) }

// holdUntil holds a free lock until the event, or until the session ends.
func holdUntil(event context.Context, tr *trial, s library.Session, i int) {
	m := s.NewMutex(freeName(i))
	if m.Lock(tr.ctx) == nil {
		awaitEither(event.Done(), s.Done())
		m.Unlock(tr.ctx)
	}
}

func holdThroughout(tr *trial, s library.Session, i int) { holdUntil(tr.ended, tr, s, i) }

func campaign(tr *trial, s library.Session, i int) {
	e := s.NewElection(takenName(i))
	if e.Campaign(tr.ctx, "elected") == nil {
		e.Resign(tr.ctx)
	}
}

func waitWithLocker(_ *trial, s library.Session, i int) {
	defer func() { _ = recover() }() // a Locker fails by panicking
	locker := s.NewLocker(takenName(i))
	locker.Lock()
	defer locker.Unlock()
}

// observeThroughout returns when it has seen the value from after the fault. If its channel is closed before, it starts
// over once, when the fault has ended.
func observeThroughout(tr *trial, s library.Session, _ int) {
	for range 2 {
		for leader := range s.NewElection(election).Observe(tr.ctx) {
			if string(leader.Kvs[0].Value) == valueAfter {
				return
			}
		}
		<-tr.ended.Done()
	}
}

func openDuringFault(tr *trial) task {
	return func(int) {
		<-tr.began.Done()
		if s, err := tr.openSession(); err == nil {
			s.Close()
		}
	}
}

func lockDuringFault(tr *trial, s library.Session, i int) {
	<-tr.began.Done()
	holdThroughout(tr, s, i)
}

func unlockDuringFault(tr *trial, s library.Session, i int) { holdUntil(tr.began, tr, s, i) }

// giveUp cancels its wait a few seconds into the fault, which leaves a key to delete.
func giveUp(tr *trial, s library.Session, i int) {
	ctx, cancel := context.WithCancel(tr.ctx)
	context.AfterFunc(tr.began, func() { time.AfterFunc(5*time.Second, cancel) })
	s.NewMutex(takenName(i)).Lock(ctx)
}

// transact has each call read a key of its own before the fault, and finish its transaction during the fault.
func transact(finish func(stm library.STM, key string)) func(*trial) task {
	return func(tr *trial) task {
		return func(i int) {
			key := "data/" + strconv.Itoa(i)
			tr.lib.Transact(tr.client, func(stm library.STM) error {
				stm.Get(key)
				<-tr.began.Done()
				finish(stm, key)
				return nil
			}, library.TxnOptions{Ctx: tr.ctx})
		}
	}
}

func readDuringFault(stm library.STM, key string) { stm.Put(key, stm.Get("data/other")+"x") }

func commitDuringFault(stm library.STM, key string) { stm.Put(key, stm.Get(key)+"x") }

func (tr *trial) newLocks() *concurrency.Locks {
	return concurrency.NewLocks(tr.client, concurrency.WithTTL(ttlSeconds))
}

// do holds a lock until the fault has ended, or the lock is lost.
func (tr *trial) do(locks *concurrency.Locks, name string, opts ...concurrency.LockOption) error {
	return locks.Do(tr.ctx, name, func(ctx context.Context, _ *concurrency.Held) error {
		awaitEither(tr.ended.Done(), ctx.Done())
		return nil
	}, opts...)
}

func doOn(name func(i int) string) func(*trial) task {
	return func(tr *trial) task {
		locks := tr.newLocks()
		return func(i int) { tr.do(locks, name(i)) }
	}
}

// askWithMaxWait has the first call hold a name. During the fault, each other call asks for that name every two seconds,
// until it gets an error that a program wouldn't retry.
func askWithMaxWait(tr *trial) task {
	locks := tr.newLocks()
	return func(i int) {
		if i == 0 {
			tr.do(locks, freeName(0))
			return
		}

		<-tr.began.Done()
		time.Sleep(time.Duration(i) * 20 * ms)
		for tr.ended.Err() == nil {
			err := tr.do(locks, freeName(0), concurrency.MaxWait(time.Second))
			if !errors.Is(err, concurrency.ErrLocked) && !errors.Is(err, concurrency.ErrUnavailable) {
				return
			}
			time.Sleep(time.Second)
		}
	}
}

// runLeaderOn has each call return once it leads after the fault.
func runLeaderOn(name func(i int) string) func(*trial) task {
	return func(tr *trial) task {
		work := func(ctx context.Context) error {
			awaitEither(tr.ended.Done(), ctx.Done())
			return ctx.Err()
		}
		return func(i int) {
			concurrency.RunLeader(tr.ctx, tr.client, name(i), "elected", work, concurrency.WithTTL(ttlSeconds))
		}
	}
}
