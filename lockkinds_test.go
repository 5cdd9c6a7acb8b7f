package concurrency_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// holder is a handle of any kind of lock, for tests of what they have in common.
type holder struct {
	accessors
	take     func(context.Context) error
	try      func(context.Context) error // nil for an election
	giveBack func(context.Context) error
	owns     func() clientv3.Cmp
	during   func(context.Context, func(context.Context) error) error // Do or Lead
	released error                                                    // the cause of Ctx after giveBack
}

type accessors interface {
	Ctx() context.Context
	Key() string
	Rev() int64
	Header() *etcdserverpb.ResponseHeader
}

func lockOf(s *concurrency.Session, name string) holder {
	m := concurrency.NewMutex(s, name)
	return holder{m, m.Lock, m.TryLock, m.Unlock, m.IsOwner, m.Do, concurrency.ErrLockReleased}
}

func leadershipOf(s *concurrency.Session, name string) holder {
	e := concurrency.NewElection(s, name)
	campaign := func(ctx context.Context) error { return e.Campaign(ctx, "value") }
	lead := func(ctx context.Context, work func(context.Context) error) error {
		return e.Lead(ctx, "value", work)
	}
	return holder{e, campaign, nil, e.Resign, e.IsLeader, lead, concurrency.ErrElectionNotLeader}
}

func localMutexOf(s *concurrency.Session, name string) holder {
	m := concurrency.NewLocalMutex(s, name)
	return holder{m, m.Lock, m.TryLock, m.Unlock, m.IsOwner, m.Do, concurrency.ErrLockReleased}
}

func writerOf(s *concurrency.Session, name string) holder {
	m := concurrency.NewRWMutex(s, name)
	return holder{m, m.Lock, m.TryLock, m.Unlock, m.IsOwner, m.Do, concurrency.ErrLockReleased}
}

func readerOf(s *concurrency.Session, name string) holder {
	m := concurrency.NewRWMutex(s, name)
	return holder{m, m.RLock, m.TryRLock, m.RUnlock, m.IsOwner, m.RDo, concurrency.ErrLockReleased}
}

// permitOf returns the constructor of a semaphore with n permits.
func permitOf(n int) func(*concurrency.Session, string) holder {
	return func(s *concurrency.Session, name string) holder {
		p := concurrency.NewSemaphore(s, name, n)
		return holder{p, p.Acquire, p.TryAcquire, p.Release, p.IsOwner, p.Do, concurrency.ErrLockReleased}
	}
}

// multiMutexOf returns a MultiMutex of two locks. The given name is the last, and Key and owns refer to it.
func multiMutexOf(s *concurrency.Session, name string) holder {
	m := concurrency.NewMultiMutex(s, name+"-first", name)
	owns := func() clientv3.Cmp {
		cmps := m.IsOwner()
		return cmps[len(cmps)-1]
	}
	return holder{lastKey{m}, m.Lock, m.TryLock, m.Unlock, owns, m.Do, concurrency.ErrLockReleased}
}

type lastKey struct{ *concurrency.MultiMutex }

func (m lastKey) Key() string {
	keys := m.Keys()
	if len(keys) == 0 {
		return ""
	}
	return keys[len(keys)-1]
}

// lockKind is a way to hold a lock.
type lockKind struct {
	name   string
	shared bool // holders of this kind don't exclude each other
	handle func(s *concurrency.Session, name string) holder
}

var (
	mutexKind      = lockKind{name: "Mutex", handle: lockOf}
	electionKind   = lockKind{name: "Election", handle: leadershipOf}
	localMutexKind = lockKind{name: "LocalMutex", handle: localMutexOf}

	// upstreamKinds are the types that upstream has too. All handles of a session share one key.
	upstreamKinds = []lockKind{mutexKind, electionKind}
	// guardedKinds return ErrHeld to a second goroutine that uses the same handle.
	guardedKinds = []lockKind{
		{name: "Writer", handle: writerOf},
		{name: "Reader", handle: readerOf, shared: true},
		{name: "Semaphore", handle: permitOf(1)},
		{name: "MultiMutex", handle: multiMutexOf},
	}
	// reentrantKinds let a holder acquire its handle again, and retry a release that has failed.
	reentrantKinds = slices.Concat(upstreamKinds, guardedKinds)
	// handleKinds are bound to one session.
	handleKinds = slices.Concat(reentrantKinds, []lockKind{localMutexKind})
	allKinds    = handleKinds
	// tryKinds can be acquired without waiting.
	tryKinds = slices.DeleteFunc(slices.Clone(allKinds), func(k lockKind) bool { return k.name == electionKind.name })
)

// open returns a new session and a holder on it.
func (k lockKind) open(tb testing.TB, c *clientv3.Client, name string) (*concurrency.Session, holder) {
	tb.Helper()
	s := session(tb, c)
	return s, k.handle(s, name)
}

// eachLock runs a test in virtual time, once for each of the kinds. h belongs to the session of l.
func eachLock(t *testing.T, kinds []lockKind, test func(t *testing.T, l *lockTest, h holder)) {
	t.Helper()
	for _, k := range kinds {
		t.Run(k.name, func(t *testing.T) { k.run(t, test) })
	}
}

// eachAcquisition is [eachLock] for all kinds, where h.take is first the method that waits and then
// the one that doesn't.
func eachAcquisition(t *testing.T, test func(t *testing.T, l *lockTest, h holder)) {
	t.Helper()
	eachLock(t, allKinds, test)
	t.Run("Try", func(t *testing.T) {
		eachLock(t, tryKinds, func(t *testing.T, l *lockTest, h holder) {
			h.take = h.try
			test(t, l, h)
		})
	})
}

// virtualLockTest runs a test in virtual time, on a server of its own.
func virtualLockTest(t *testing.T, test func(t *testing.T, l *lockTest)) {
	t.Helper()
	mutexKind.run(t, func(t *testing.T, l *lockTest, _ holder) { test(t, l) })
}

func (k lockKind) run(t *testing.T, test func(t *testing.T, l *lockTest, h holder)) {
	t.Helper()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		l := &lockTest{name: "lock", client: c, faults: counted(t, c), kind: k, network: network}
		l.outside, _ = b.Client("outside")
		var h holder
		l.session, h = k.open(t, c, l.name)
		l.mutex = l.handle()
		l.faults.Reset()
		test(t, l, h)
	})
}

// opponent returns a holder on another session that excludes the kind under test. It is of the same
// kind, unless that is shared.
func (l *lockTest) opponent(tb testing.TB) holder {
	tb.Helper()
	k := l.kind
	if k.shared {
		k = mutexKind
	}
	_, h := k.open(tb, l.outside, l.name)
	return h
}

// heldByOpponent returns an opponent that holds the lock.
func (l *lockTest) heldByOpponent(tb testing.TB) holder {
	tb.Helper()
	h := l.opponent(tb)
	require.NoError(tb, h.take(tb.Context()))
	return h
}

// requireError requires the error itself, because programs compare it with ==.
func (l *lockTest) requireError(tb testing.TB, want, err error) {
	tb.Helper()
	require.Equal(tb, want, err)
}

// startBlocked starts a call that has to wait.
func startBlocked(tb testing.TB, ctx context.Context, call func(context.Context) error) *etcdtest.Call {
	tb.Helper()
	c := etcdtest.Go(func() error { return call(ctx) })
	etcdtest.RequireBlocked(tb, c)
	return c
}

// promptly returns the error of a call that has to return within a second of virtual time.
func promptly(tb testing.TB, call *etcdtest.Call) error {
	tb.Helper()
	began := time.Now()
	err := call.Wait(tb)
	require.Less(tb, time.Since(began), time.Second, "the call returned late")
	return err
}

// eachKind runs a test with a Mutex and with an Election, in real time.
func eachKind(t *testing.T, test func(t *testing.T, kind func(*concurrency.Session, string) holder)) {
	t.Helper()
	t.Parallel()
	t.Run("lock", func(t *testing.T) {
		t.Parallel()
		test(t, lockOf)
	})
	t.Run("leadership", func(t *testing.T) {
		t.Parallel()
		test(t, leadershipOf)
	})
}

// taken returns a lock and the handle that holds it.
func taken(
	tb testing.TB, kind func(*concurrency.Session, string) holder, opts ...concurrency.SessionOption,
) (*lockTest, holder) {
	tb.Helper()
	l := newLockTest(tb, opts...)
	h := kind(l.session, l.name)
	require.NoError(tb, h.take(context.Background()))
	return l, h
}
