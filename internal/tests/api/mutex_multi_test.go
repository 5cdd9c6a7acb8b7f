package api_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// named are the names of the locks.
func (l *lockTest) named(which ...string) (names []string) {
	for _, name := range which {
		names = append(names, l.name+"/"+name)
	}
	return names
}

// multi returns a handle of several of the locks, on the session.
func (l *lockTest) multi(which ...string) *concurrency.MultiMutex {
	return concurrency.NewMultiMutex(l.session, l.named(which...)...)
}

// one is a handle of one lock, on a session of its own.
func (l *lockTest) one(tb testing.TB, which string) *concurrency.Mutex {
	tb.Helper()
	return concurrency.NewMutex(session(tb, l.outside), l.named(which)[0])
}

func TestMultiMutex_HoldsAll(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	l := newLockTest(t)
	m := l.multi("a", "b", "c")
	require.False(t, l.isTrue(t, m.IsOwner()...))
	require.Equal(t, []string{unheldKey, unheldKey, unheldKey}, m.Keys())
	require.NoError(t, m.Lock(ctx))
	require.True(t, l.isTrue(t, m.IsOwner()...))
	l.waitKeys(t, 3)
	var keys []string
	for _, kv := range etcdtest.Keys(t, l.outside, l.name+"/") {
		require.Equal(t, m.Rev(), kv.CreateRevision, "one transaction")
		keys = append(keys, string(kv.Key))
	}
	require.ElementsMatch(t, keys, m.Keys())
	require.Contains(t, m.Keys()[1], fmt.Sprintf("%s/%x/", l.named("b")[0], l.session.Lease()))
	require.Equal(t, m.Rev(), m.Header().Revision)
	require.Equal(t, concurrency.ErrHeld, m.Lock(ctx))
	require.Equal(t, concurrency.ErrHeld, m.TryLock(ctx))
	l.waitKeys(t, 3)

	// Each of the locks is held.
	for _, which := range []string{"a", "b", "c"} {
		require.Equal(t, concurrency.ErrLocked, l.one(t, which).TryLock(ctx))
		require.Equal(t, concurrency.ErrLocked, concurrency.NewMutex(l.session, l.named(which)[0]).TryLock(ctx),
			"of the same session too")
	}
	require.Equal(t, concurrency.ErrLocked, l.multi("c", "d").TryLock(ctx))
	require.Equal(t, concurrency.ErrLocked, concurrency.NewRWMutex(l.session, l.named("a")[0]).TryRLock(ctx))
	inside := m.Ctx()
	require.NoError(t, inside.Err())
	require.NoError(t, m.Unlock(ctx))
	require.Equal(t, concurrency.ErrLockReleased, cause(t, inside))
	require.Equal(t, concurrency.ErrLockReleased, m.Unlock(ctx))
	require.False(t, l.isTrue(t, m.IsOwner()...))
	l.waitKeys(t, 0)
}

// A MultiMutex owns when it owns in all queues, whichever becomes free last.
func TestMultiMutex_WaitsInAllQueues(t *testing.T) {
	t.Parallel()
	for _, order := range [][]string{{"a", "b", "c"}, {"c", "b", "a"}, {"b", "c", "a"}} {
		t.Run(fmt.Sprint(order), func(t *testing.T) {
			virtualLockTest(t, func(t *testing.T, l *lockTest) {
				ctx := t.Context()
				held := map[string]*concurrency.Mutex{}
				for _, which := range order {
					held[which] = l.one(t, which)
					require.NoError(t, held[which].Lock(ctx))
				}
				m := l.multi("a", "b", "c")
				call := l.waits(t, 6, func() error { return m.Lock(ctx) })
				l.watched(t, 4)
				for _, which := range order {
					etcdtest.RequireBlocked(t, call)
					require.False(t, l.isTrue(t, m.IsOwner()...))
					require.NoError(t, held[which].Unlock(ctx))
				}
				require.NoError(t, call.Wait(t))
				require.True(t, l.isTrue(t, m.IsOwner()...))
			})
		})
	}
}

func TestMultiMutex_NoDeadlockInAnyOrder(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		inside := map[string]*sync.Mutex{"a": {}, "b": {}, "c": {}, "d": {}}
		var calls []*etcdtest.Call
		random := rand.New(rand.NewPCG(1, 2))
		for range 20 {
			names := []string{"a", "b", "c", "d"}
			random.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
			names = names[:2+random.IntN(3)]
			work := func(context.Context) error {
				for _, name := range names {
					if !inside[name].TryLock() {
						return fmt.Errorf("%s has two holders", name)
					}
					defer inside[name].Unlock()
				}
				time.Sleep(time.Millisecond)
				return nil
			}
			calls = append(calls, etcdtest.Go(func() error { return l.multi(names...).Do(t.Context(), work) }))
		}
		for _, call := range calls {
			require.NoError(t, call.Wait(t))
		}
		require.Empty(t, l.sessionKeys(t))
	})
}

func TestMultiMutex_LossOfOneKey(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	for i, which := range []string{"a", "b", "c"} {
		t.Run("of "+which, func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			m := l.multi("a", "b", "c")
			require.NoError(t, m.Lock(ctx))
			inside := m.Ctx()
			l.watched(t, 3)
			l.delete(t, m.Keys()[i])
			require.ErrorIs(t, cause(t, inside), concurrency.ErrSessionExpired)
			etcdtest.Eventually(t, func() bool { return m.Rev() == unheldRev }, "the handle says so")
			require.False(t, l.isTrue(t, m.IsOwner()...))
			l.waitKeys(t, 2) // what the others guard may still be worked on
			require.NoError(t, m.Unlock(ctx))
			l.waitKeys(t, 0)
		})
	}
}

func TestMultiMutex_LockAfterUnnoticedLoss(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	for i, which := range []string{"a", "b", "c"} {
		t.Run("of "+which, func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			m := l.multi("a", "b", "c")
			require.NoError(t, m.Lock(ctx))
			rev := m.Rev()
			l.delete(t, m.Keys()[i])
			require.False(t, l.isTrue(t, m.IsOwner()...))
			require.NoError(t, m.Lock(ctx))
			require.Greater(t, m.Rev(), rev)
			require.True(t, l.isTrue(t, m.IsOwner()...))
			require.NoError(t, m.Unlock(ctx))
			l.waitKeys(t, 0)
		})
	}
}

// The Lock that finds the keys that are left decides their deletion. So it has to see to it.
func TestMultiMutex_CanceledLockAfterLoss(t *testing.T) {
	t.Parallel()
	eachTake(t, func(t *testing.T, l *lockTest, m *concurrency.MultiMutex, take multiTake) {
		require.NoError(t, m.Lock(t.Context()))
		l.delete(t, m.Keys()[1])
		ctx, giveUp := context.WithCancel(t.Context())
		l.faults.Before(fault.Txn, 3, giveUp) // the deletion: the first finds the keys, the second reads the queues
		require.Equal(t, context.Canceled, take(m, ctx))
		l.waitKeys(t, 0)
	})
}

func TestMultiMutex_LossWhileWaiting(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	for _, which := range []string{"a", "b", "c"} {
		t.Run("of "+which, func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			require.NoError(t, l.one(t, "b").Lock(ctx))
			m := l.multi("a", "b", "c")
			call := l.waits(t, 4, func() error { return m.Lock(ctx) })
			l.watched(t, 4)
			kvs := etcdtest.Keys(t, l.outside, l.named(which)[0]+"/")
			l.delete(t, string(kvs[len(kvs)-1].Key))
			require.Equal(t, concurrency.ErrSessionExpired, call.Wait(t))
			require.NoError(t, l.session.Ctx().Err())
			l.waitKeys(t, 1)
		})
	}
}

// The handle asks again before its release has returned, so the session still remembers that release.
func TestMultiMutex_LossWhileWaitingAfterAReleaseLeavesNoKey(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p, l := s.process("process"), &lockTest{outside: s.outside}
		m := concurrency.NewMultiMutex(session(t, p.client), "a", "b")
		require.NoError(t, m.Lock(t.Context()))
		startBlocked(t, t.Context(), lockOf(session(t, s.outside), "a").take)

		var again *etcdtest.Call
		p.setGateway(func(context.Context, *pb.TxnRequest) error {
			p.setGateway(nil)
			again = etcdtest.Go(func() error { return m.Lock(t.Context()) })
			s.Sleep(100 * time.Millisecond)
			return nil
		})
		require.NoError(t, m.Unlock(t.Context()))
		s.Sleep(time.Second)

		p.setGateway(refuseJoins)
		l.delete(t, string(etcdtest.Keys(t, s.outside, "b/")[0].Key))
		require.Error(t, again.Wait(t))
		etcdtest.WaitKeys(t, s.outside, "a/", 1)
	})
}

// multiTake is a way to take several locks.
type multiTake = func(*concurrency.MultiMutex, context.Context) error

// eachTake runs a test with each of these ways, on three names of its own.
func eachTake(t *testing.T, try func(t *testing.T, l *lockTest, m *concurrency.MultiMutex, take multiTake)) {
	for what, take := range map[string]multiTake{
		"Lock": (*concurrency.MultiMutex).Lock, "TryLock": (*concurrency.MultiMutex).TryLock,
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			try(t, l, l.multi("a", "b", "c"), take)
		})
	}
}

func TestMultiMutex_TooManyNames(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		names := make([]string, 10_000)
		for i := range names {
			names[i] = strconv.Itoa(i)
		}
		require.NoError(t, l.multi(names[:64]...).Do(t.Context(), func(context.Context) error {
			l.waitKeys(t, 64)
			return nil
		}))
		require.ErrorIs(t, l.multi(names[:65]...).Lock(t.Context()), rpctypes.ErrTooManyOps)
		for _, n := range []int{65, len(names)} {
			m := l.multi(names[:n]...)
			for _, take := range []func(context.Context) error{m.Lock, m.TryLock} {
				l.faults.Reset()
				err := within(t, time.Second, func() error { return take(t.Context()) })
				require.ErrorContains(t, err, "64")
				time.Sleep(time.Minute)
				require.LessOrEqual(t, l.faults.KV(), 1, "there is nothing to clean up")
			}
		}
		require.Empty(t, l.sessionKeys(t))
	})
}

func TestMultiMutex_ManyNamesOnAServerThatAllowsThem(t *testing.T) {
	t.Parallel()
	l := lockTestOn(t, etcdtest.New(t, etcdtest.MaxTxnOps(256)))
	names := make([]string, 65)
	for i := range names {
		names[i] = strconv.Itoa(i)
	}
	err := l.multi(names...).Do(t.Context(), func(context.Context) error { return nil })
	require.Empty(t, l.sessionKeys(t))
	require.NoError(t, err)
}

// A name may be below another one. Its keys are in the queue of the other, too.
func TestMultiMutex_NestedNames(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		ctx := t.Context()
		names := []string{l.name, l.name + "/b", l.name + "/b/c"}
		outer := concurrency.NewMutex(session(t, l.outside), l.name)
		m := concurrency.NewMultiMutex(l.session, names...)
		require.NoError(t, outer.Lock(ctx))
		require.Equal(t, concurrency.ErrLocked, m.TryLock(ctx))
		call := l.waits(t, 4, func() error { return m.Lock(ctx) })
		l.watched(t, 4)
		etcdtest.RequireBlocked(t, call)
		require.NoError(t, outer.Unlock(ctx))
		require.NoError(t, call.Wait(t))
		require.NoError(t, m.Unlock(ctx))
		l.waitKeys(t, 0)
	})
}

func TestMultiMutex_Names(t *testing.T) {
	t.Parallel()
	l := newLockTest(t)
	requireOurPanic(t, func() { l.multi() })
	twice := l.multi("x", "y", "x")
	require.NoError(t, twice.Lock(t.Context()))
	require.Len(t, twice.Keys(), 2)
	require.NoError(t, twice.Unlock(t.Context()))
	m := l.multi("a")
	require.NoError(t, m.Lock(t.Context()), "one name is enough")
	require.Equal(t, concurrency.ErrHeld, m.Lock(t.Context()))
	require.Equal(t, concurrency.ErrHeld, m.TryLock(t.Context()))
	l.waitKeys(t, 1)
	require.NoError(t, m.Unlock(t.Context()))
	l.waitKeys(t, 0)
}

func TestMultiMutex_KeepsItsPlaceInFreeQueues(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		ctx, a, m := t.Context(), l.one(t, "a"), l.multi("a", "b")
		require.NoError(t, a.Lock(ctx))
		both := startBlocked(t, ctx, m.Lock)
		next := startBlocked(t, ctx, l.one(t, "b").Lock)
		require.NoError(t, a.Unlock(ctx))
		require.NoError(t, promptly(t, both))
		etcdtest.RequireBlocked(t, next)
		require.NoError(t, m.Unlock(ctx))
		require.NoError(t, promptly(t, next))
	})
}

func TestMultiMutex_KeepsItsKeysUntilItsReleaseHasReturned(t *testing.T) {
	for name, overlap := range map[string]func(*concurrency.MultiMutex, context.Context) error{
		"Lock": (*concurrency.MultiMutex).Lock, "Unlock": (*concurrency.MultiMutex).Unlock,
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, l := b.T(), lockTestIn(b, "b")
				first := concurrency.NewMultiMutex(l.session, "a", "b")
				require.NoError(t, first.Lock(t.Context()))

				gate := l.faults.Hold(fault.Txn, 1)
				release := etcdtest.Go(func() error { return first.Unlock(t.Context()) })
				<-gate.Reached()
				require.ErrorIs(t, overlap(first, cancelled()), context.Canceled)

				second := concurrency.NewMultiMutex(l.session, "b")
				acquisition := etcdtest.Go(func() error { return second.Lock(t.Context()) })
				etcdtest.Settle()
				gate.Open()
				require.NoError(t, release.Wait(t))
				require.NoError(t, acquisition.Wait(t))
				require.Equal(t, concurrency.ErrLocked, l.rival(t).TryLock(t.Context()))
			})
		})
	}
}
