package api_test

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
}

// These are the Key and Rev of a handle without a lock.
const (
	unheldKey = "\x00"
	unheldRev = -1
)

// requireNoKey checks a handle that has acquired nothing, or has released it.
func requireNoKey(tb testing.TB, h holder, msg ...any) {
	tb.Helper()
	require.Contains(tb, []string{"", unheldKey}, h.Key(), msg...)
}

// takeAgain acquires a handle that is held. Only upstream's types allow that.
func (l *lockTest) takeAgain(tb testing.TB, take func(context.Context) error) {
	tb.Helper()
	if err := take(tb.Context()); l.isGuarded() {
		require.Equal(tb, concurrency.ErrHeld, err)
	} else {
		require.NoError(tb, err)
	}
}

func (l *lockTest) isGuarded() bool {
	return slices.ContainsFunc(guardedKinds, func(k lockKind) bool { return k.name == l.kind.name })
}

// header returns the Header of a handle. Locks has none.
func (h holder) header() *etcdserverpb.ResponseHeader {
	return h.accessors.(interface {
		Header() *etcdserverpb.ResponseHeader
	}).Header()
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
	return keys[len(keys)-1]
}

// locksHandle makes one name of a Locks look like a handle. Its accessors refer to the last acquisition.
type locksHandle struct {
	*concurrency.Held
	tb      testing.TB // at whose end the lock is released
	locks   *concurrency.Locks
	name    string
	options []concurrency.LockOption
}

func (h *locksHandle) acquire(ctx context.Context, more ...concurrency.LockOption) error {
	held, err := h.locks.Acquire(ctx, h.name, slices.Concat(h.options, more)...)
	if err == nil {
		h.Held = held
		context.AfterFunc(h.tb.Context(), func() { held.Release(context.Background()) })
	}
	return err
}

func (h *locksHandle) do(ctx context.Context, work func(context.Context) error) error {
	if work == nil {
		return h.locks.Do(ctx, h.name, nil)
	}
	return h.locks.Do(ctx, h.name, func(ctx context.Context, held *concurrency.Held) error {
		h.Held = held
		return work(ctx)
	}, h.options...)
}

func (h *locksHandle) release(ctx context.Context) error { return h.Release(ctx) }
func (h *locksHandle) isOwner() clientv3.Cmp             { return h.IsOwner() }
func (h *locksHandle) Rev() int64                        { return h.Token() }

// lockKind is a way to hold a lock.
type lockKind struct {
	name    string
	shared  bool                                             // holders of this kind don't exclude each other
	handle  func(s *concurrency.Session, name string) holder // nil for Locks
	options []concurrency.LockOption                         // for Locks
	wrapped bool                                             // the program has wrapped the KV, Lease and Watcher of its client
}

var (
	mutexKind      = lockKind{name: "Mutex", handle: lockOf}
	electionKind   = lockKind{name: "Election", handle: leadershipOf}
	localMutexKind = lockKind{name: "LocalMutex", handle: localMutexOf}
	// The library has separate code for the watches, renewals and releases of a wrapped client.
	wrappedMutexKind = lockKind{name: "WrappedMutex", handle: lockOf, wrapped: true}
	wrappedLocksKind = lockKind{name: "WrappedLocks", wrapped: true}

	// upstreamKinds are the types that upstream has too. All handles of a session share one key.
	upstreamKinds = []lockKind{mutexKind, electionKind, wrappedMutexKind}
	// guardedKinds return ErrHeld while the handle is held.
	guardedKinds = []lockKind{
		{name: "Writer", handle: writerOf},
		{name: "Reader", handle: readerOf, shared: true},
		{name: "Semaphore", handle: permitOf(1)},
		{name: "MultiMutex", handle: multiMutexOf},
	}
	// reentrantKinds let a holder ask for its handle again, and retry a release that has failed.
	reentrantKinds = slices.Concat(upstreamKinds, guardedKinds)
	// handleKinds are bound to one session.
	handleKinds = slices.Concat(reentrantKinds, []lockKind{localMutexKind})
	// locksKinds replace a lost session, and wrap their errors.
	locksKinds = []lockKind{
		{name: "Locks"},
		{name: "LocksShared", options: []concurrency.LockOption{concurrency.Shared()}, shared: true},
		{name: "LocksPermits", options: []concurrency.LockOption{concurrency.Permits(1)}},
		wrappedLocksKind,
	}
	allKinds = slices.Concat(handleKinds, locksKinds)
	// tryKinds can be acquired without waiting.
	tryKinds = kindsExcept(electionKind.name)
	// unwrappedKinds work on any client.
	unwrappedKinds = kindsExcept(wrappedMutexKind.name, wrappedLocksKind.name)

	// threePermitsKind is in none of the lists. Unlike one permit, it can hold behind other keys, and waits in its own way.
	threePermitsKind = lockKind{name: "ThreePermits", handle: permitOf(3), shared: true}
)

func kindsExcept(names ...string) []lockKind {
	return slices.DeleteFunc(slices.Clone(allKinds), func(k lockKind) bool { return slices.Contains(names, k.name) })
}

func kindsNamed(names ...string) []lockKind {
	return slices.DeleteFunc(slices.Clone(allKinds), func(k lockKind) bool { return !slices.Contains(names, k.name) })
}

// open returns a new session and a holder on it.
func (k lockKind) open(
	tb testing.TB, c *clientv3.Client, name string, opts ...concurrency.SessionOption,
) (*concurrency.Session, holder) {
	tb.Helper()
	if k.handle != nil {
		s := session(tb, c, opts...)
		return s, k.handle(s, name)
	}
	h := &locksHandle{tb: tb, locks: concurrency.NewLocks(c, opts...), name: name, options: k.options}
	tb.Cleanup(func() { h.locks.Close(context.Background()) })
	s, err := h.locks.Session(tb.Context())
	require.NoError(tb, err)
	take := func(ctx context.Context) error { return h.acquire(ctx) }
	try := func(ctx context.Context) error { return h.acquire(ctx, concurrency.MaxWait(0)) }
	return s, holder{h, take, try, h.release, h.isOwner, h.do, concurrency.ErrLockReleased}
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
		t, l := b.T(), &lockTest{name: "lock", kind: k}
		if k.wrapped {
			l.client, l.network = b.Client("client")
			l.faults = counted(t, l.client)
		} else {
			l.client, l.network, l.faults = interceptedIn(b, "client")
		}
		l.outside, _ = b.Client("outside")
		var h holder
		l.session, h = k.open(t, l.client, l.name)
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

// ofLocks reports whether the kind under test is one of [locksKinds].
func (l *lockTest) ofLocks() bool { return l.kind.name != "" && l.kind.handle == nil }

// requireError checks the error of an acquisition. Handles must not wrap it, because programs
// compare it with ==.
func (l *lockTest) requireError(tb testing.TB, want, err error) {
	tb.Helper()
	if !l.ofLocks() {
		require.Equal(tb, want, err)
		return
	}
	require.ErrorIs(tb, err, want)
	require.ErrorIs(tb, err, concurrency.ErrNotAcquired)
}

// requireWithdrawn checks that a canceled acquisition has left no key. Handles delete it before they
// return, and Locks does so right afterwards.
func (l *lockTest) requireWithdrawn(tb testing.TB) {
	tb.Helper()
	if l.ofLocks() {
		etcdtest.Settle()
	}
	require.Empty(tb, l.sessionKeys(tb))
}

// releaseLost releases a lock that was lost. Only Locks reports that.
func (l *lockTest) releaseLost(tb testing.TB, h holder) {
	tb.Helper()
	if err := h.giveBack(tb.Context()); l.ofLocks() {
		require.ErrorIs(tb, err, concurrency.ErrLockLost)
	} else {
		require.NoError(tb, err)
	}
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
	return within(tb, time.Second, func() error { <-call.Done(); return call.Err() })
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
