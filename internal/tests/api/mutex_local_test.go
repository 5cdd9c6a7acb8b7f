package api_test

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// team is a LocalMutex in virtual time, where a test can wait until nobody has anything to do:
// goroutines that are to wait do wait then.
type team struct {
	*lockTest
	lock *concurrency.LocalMutex
}

// teamTest is a test of a LocalMutex.
type teamTest struct {
	says string
	run  func(t *testing.T, m team)
}

// inTeam runs tests of a LocalMutex, one after the other, in one piece of virtual time, with that
// round trip for its client.
func inTeam(t *testing.T, trip time.Duration, tests ...teamTest) {
	t.Helper()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		for _, test := range tests {
			b.T().Log(test.says)
			l := lockTestIn(b, test.says, concurrency.WithTTL(10))
			l.network.SetRoundTrip(virtual.RoundTrip{Min: trip, Max: trip})
			test.run(b.T(), team{l, concurrency.NewLocalMutex(l.session, l.name)})
		}
	})
}

// asks starts a Lock that waits.
func (m team) asks(tb testing.TB, ctx context.Context) *etcdtest.Call {
	tb.Helper()
	call := etcdtest.Go(func() error { return m.lock.Lock(ctx) })
	settled(tb, call)
	return call
}

// settled waits until the call waits.
func settled(tb testing.TB, call *etcdtest.Call) {
	tb.Helper()
	synctest.Wait()
	require.True(tb, call.Running())
}

func TestLocalMutexPassesOn(t *testing.T) {
	inTeam(t, 0,
		teamTest{"without a call, first come first served, and Rev and Seq rise", func(t *testing.T, m team) {
			ctx := t.Context()
			require.NoError(t, m.lock.Lock(ctx))
			rev, header := m.lock.Rev(), m.lock.Header()
			require.NotZero(t, rev)
			require.Zero(t, m.lock.Seq())
			var calls []*etcdtest.Call
			for range 16 {
				calls = append(calls, m.asks(t, ctx))
			}
			m.faults.Reset()
			for i, call := range calls {
				require.NoError(t, m.lock.Unlock(ctx))
				require.NoError(t, call.Wait(t))
				require.Equal(t, rev+clientkind.Pick(0, 2*int64(i+1)), m.lock.Rev())
				require.EqualValues(t, clientkind.Pick(i+1, 0), m.lock.Seq())
				require.Equal(t, clientkind.Pick(header.Revision, m.lock.Rev()), m.lock.Header().Revision)
				require.NotEmpty(t, m.lock.Key())
			}
			require.Equal(t, clientkind.Pick("", "Txn 32"), m.calls())
			require.NoError(t, m.lock.Unlock(ctx))
			require.Equal(t, clientkind.Pick("Txn 1", "Txn 33"), m.calls())
			m.waitKeys(t, 0)
			require.EqualValues(t, unheldRev, m.lock.Rev())
			require.Zero(t, m.lock.Seq())
			require.Equal(t, unheldKey, m.lock.Key())
		}},
		teamTest{"also if the context of Unlock has ended", func(t *testing.T, m team) {
			require.NoError(t, m.lock.Lock(t.Context()))
			next := m.asks(t, t.Context())
			require.Equal(t, clientkind.Pick(nil, context.Canceled), m.lock.Unlock(cancelled()))
			require.NoError(t, next.Wait(t))
			require.NoError(t, m.lock.Unlock(t.Context()))
		}},
		teamTest{"and gives the lock back if nobody waits", func(t *testing.T, m team) {
			rival := m.rival(t)
			for range 3 {
				require.NoError(t, m.lock.Lock(t.Context()))
				require.Equal(t, concurrency.ErrLocked, rival.TryLock(t.Context()))
				require.NoError(t, m.lock.Unlock(t.Context()))
				require.NoError(t, rival.TryLock(t.Context()))
				require.NoError(t, rival.Unlock(t.Context()))
			}
			require.Equal(t, 6, m.faults.Count(fault.Txn))
			require.Zero(t, m.faults.Count(fault.Get))
		}},
	)
}

func TestLocalMutexServesOtherSessions(t *testing.T) {
	const trip, work = 10 * time.Millisecond, 3 * time.Millisecond
	// passing has 16 goroutines pass the lock on, with work in between, until stop is called.
	passing := func(t *testing.T, m team, work time.Duration) (stop func()) {
		ctx, cancel := context.WithCancel(t.Context())
		var all sync.WaitGroup
		for range 16 {
			all.Go(func() {
				for ctx.Err() == nil {
					assert.NoError(t, m.lock.Lock(t.Context()))
					if work > 0 {
						<-time.After(work)
					}
					assert.NoError(t, m.lock.Unlock(t.Context()))
				}
			})
		}
		return func() { cancel(); all.Wait() }
	}
	inTeam(t, trip, teamTest{t.Name(), func(t *testing.T, m team) {
		stop := passing(t, m, work)
		defer stop()
		<-time.After(time.Second)
		m.faults.Reset()
		<-time.After(time.Second)
		cycle := clientkind.Pick(200*time.Millisecond, 2*trip)
		require.LessOrEqual(t, m.faults.Count(fault.Txn), 2*int(time.Second/cycle), "a release and an acquisition each %v", cycle)
		require.Equal(t, m.faults.Count(fault.Txn), m.faults.KV(), "and no other call")
		rival := m.rival(t) // it has no way to go to the server
		for range 5 {
			begin := time.Now()
			require.NoError(t, rival.Lock(t.Context()))
			require.LessOrEqual(t, time.Since(begin), 20*trip+2*work+trip, "and the way of the release")
			require.NoError(t, rival.Unlock(t.Context()))
			<-time.After(50 * time.Millisecond)
		}
	}})
}

// A slow release does not make others wait for long.
func TestLocalMutexIsKeptForASecondAtMost(t *testing.T) {
	clientkind.NeedsSharing(t, "the ticket of a LocalMutex")
	inTeam(t, 500*time.Millisecond, teamTest{t.Name(), func(t *testing.T, m team) {
		ctx := t.Context()
		require.NoError(t, m.lock.Lock(ctx))
		require.NoError(t, m.lock.Unlock(ctx)) // now the duration is known
		require.NoError(t, m.lock.Lock(ctx))
		one, two := m.asks(t, ctx), m.asks(t, ctx)
		<-time.After(900 * time.Millisecond)
		require.NoError(t, m.lock.Unlock(ctx))
		require.NoError(t, one.Wait(t))
		require.EqualValues(t, 1, m.lock.Seq())
		<-time.After(200 * time.Millisecond)
		require.NoError(t, m.lock.Unlock(ctx))
		require.NoError(t, two.Wait(t))
		require.Zero(t, m.lock.Seq(), "the session has taken it anew")
		require.NoError(t, m.lock.Unlock(ctx))
	}})
}

func TestLocalMutexIsLost(t *testing.T) {
	inTeam(t, time.Millisecond,
		teamTest{"with the lease: those who wait return ErrSessionExpired", lostWithTheLease},
		teamTest{"with the client, of an orphaned session too", lostWithTheClient},
	)
}

func lostWithTheLease(t *testing.T, m team) {
	ctx := t.Context()
	require.NoError(t, m.lock.Lock(ctx))
	owned := m.lock.Ctx()
	calls := []*etcdtest.Call{m.asks(t, ctx), m.asks(t, ctx)}
	revoke(t, m.outside, m.session)
	require.ErrorIs(t, cause(t, owned), concurrency.ErrSessionExpired)
	for _, call := range calls {
		require.Equal(t, concurrency.ErrSessionExpired, call.Wait(t))
	}
	require.EqualValues(t, unheldRev, m.lock.Rev())
	require.Zero(t, m.lock.Seq())
	require.NoError(t, m.lock.Unlock(ctx))
	require.Equal(t, concurrency.ErrLockReleased, m.lock.Unlock(ctx))
	requireExpired(t, m.lock.Lock(ctx))
	requireExpired(t, m.lock.TryLock(ctx))
}

func lostWithTheClient(t *testing.T, m team) {
	revokedAtEnd(t, m.outside, m.session.Lease())
	m.session.Orphan()
	require.NoError(t, m.lock.Lock(t.Context()))
	require.Error(t, m.lock.Ctx().Err(), "nobody knows when its lease ends")
	next := m.asks(t, t.Context())
	m.client.Close()
	require.Equal(t, context.Canceled, next.Wait(t))
}

// A service has one session, and a handle for each request.
func TestLocalMutexWithAHandlePerRequest(t *testing.T) {
	inTeam(t, time.Millisecond, teamTest{t.Name(), func(t *testing.T, m team) {
		ctx := t.Context()
		var inside, served atomic.Int32
		var all sync.WaitGroup
		for n := range 40 {
			all.Go(func() {
				work := func() {
					assert.EqualValues(t, 1, inside.Add(1))
					<-time.After(time.Millisecond)
					inside.Add(-1)
					served.Add(1)
				}
				if n%2 == 0 {
					lock := concurrency.NewLocker(m.session, m.name)
					lock.Lock()
					defer lock.Unlock()
					work()
					return
				}
				lock := concurrency.NewLocalMutex(m.session, m.name)
				assert.NoError(t, lock.Do(ctx, func(context.Context) error {
					assert.Equal(t, concurrency.ErrLockReleased, m.lock.Unlock(ctx), "by another handle")
					assert.Equal(t, unheldKey, m.lock.Key())
					assert.NotEmpty(t, lock.Key())
					work()
					return nil
				}))
			})
		}
		all.Wait()
		require.EqualValues(t, 40, served.Load())
		m.waitKeys(t, 0)
	}})
}

// Sessions on one lease share the queue, but each goroutine relies on its own session.
func TestLocalMutexOfTwoSessionsOnOneLease(t *testing.T) {
	inTeam(t, time.Millisecond, teamTest{t.Name(), func(t *testing.T, m team) {
		ctx := t.Context()
		other := concurrency.NewLocalMutex(session(t, m.client, concurrency.WithLease(m.session.Lease())), m.name)
		require.NoError(t, m.lock.Lock(ctx))
		require.Equal(t, concurrency.ErrLocked, other.TryLock(ctx))
		next := etcdtest.Go(func() error { return other.Lock(ctx) })
		settled(t, next)
		m.session.Orphan()
		require.NoError(t, m.lock.Unlock(ctx))
		require.NoError(t, next.Wait(t))
		require.NoError(t, other.Ctx().Err())
		require.NoError(t, other.Unlock(ctx))
	}})
}

func TestLocalMutexCtx(t *testing.T) {
	inTeam(t, 50*time.Millisecond, teamTest{t.Name(), func(t *testing.T, m team) {
		ctx := t.Context()
		require.NoError(t, m.lock.Lock(ctx))
		require.NoError(t, m.lock.Unlock(ctx)) // from now on the lock is kept for a second
		require.Equal(t, concurrency.ErrLockReleased, context.Cause(m.lock.Ctx()), "of nothing held")
		require.NoError(t, m.lock.Lock(ctx))
		first := m.lock.Ctx()
		require.Equal(t, first, m.lock.Ctx())
		m.watched(t, 1)
		next := m.asks(t, ctx)
		require.NoError(t, first.Err())
		require.NoError(t, m.lock.Unlock(ctx))
		require.Equal(t, concurrency.ErrLockReleased, cause(t, first))
		require.NoError(t, next.Wait(t))
		second := m.lock.Ctx()
		require.NoError(t, second.Err())
		require.True(t, m.owns(t))
		require.NoError(t, m.lock.Unlock(ctx))
		require.Equal(t, concurrency.ErrLockReleased, cause(t, second))
		require.False(t, m.owns(t))
		require.Equal(t, 1, m.faults.Count(fault.Watch), "they share it")
	}})
}

// owns says what IsOwner says in a transaction.
func (m team) owns(tb testing.TB) bool {
	tb.Helper()
	resp, err := m.outside.Txn(context.Background()).If(m.lock.IsOwner()).Commit()
	require.NoError(tb, err)
	return resp.Succeeded
}

// A context of the ownership that has ended for whatever reason is not passed on: the next
// goroutine would work in vain.
func TestLocalMutexWhoseCtxHasEndedIsNotPassedOn(t *testing.T) {
	inTeam(t, 0, teamTest{t.Name(), func(t *testing.T, m team) {
		ctx := t.Context()
		require.NoError(t, m.lock.Lock(ctx))
		m.faults.Refuse(fault.Get, clientkind.Pick(1, 2), codes.PermissionDenied, "etcdserver: permission denied")
		m.faults.BrokenWatch(1, rpctypes.ErrNoLeader)
		require.Equal(t, rpctypes.ErrPermissionDenied, cause(t, m.lock.Ctx()))
		next := m.asks(t, ctx)
		require.NoError(t, m.lock.Unlock(ctx))
		require.NoError(t, next.Wait(t))
		require.NoError(t, m.lock.Ctx().Err())
		require.NoError(t, m.lock.Unlock(ctx))
	}})
}

func TestLocalMutexWaitsEndWithTheirContexts(t *testing.T) {
	inTeam(t, 0,
		teamTest{"behind another goroutine", func(t *testing.T, m team) {
			ctx := t.Context()
			require.NoError(t, m.lock.Lock(ctx))
			bound, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			one, two, three := m.asks(t, ctx), m.asks(t, bound), m.asks(t, ctx)
			require.Equal(t, context.DeadlineExceeded, two.Wait(t))
			require.NoError(t, m.lock.Unlock(ctx))
			require.NoError(t, one.Wait(t))
			settled(t, three)
			require.NoError(t, m.lock.Unlock(ctx))
			require.NoError(t, three.Wait(t))
			require.NoError(t, m.lock.Unlock(ctx))
			require.Equal(t, context.Canceled, m.lock.Lock(cancelled()))
			m.waitKeys(t, 0)
		}},
		teamTest{"all of them leave nothing", func(t *testing.T, m team) {
			holder := m.held(t)
			bound, cancel := context.WithCancel(t.Context())
			calls := []*etcdtest.Call{m.asks(t, bound), m.asks(t, bound), m.asks(t, bound)}
			m.waitKeys(t, 2)
			cancel()
			for _, call := range calls {
				require.Equal(t, context.Canceled, call.Wait(t))
			}
			require.Len(t, etcdtest.Keys(t, m.outside, m.name+"/"), 1)
			require.NoError(t, holder.Unlock(t.Context()))
			require.NoError(t, m.lock.Lock(t.Context()))
			require.NoError(t, m.lock.Unlock(t.Context()))
		}},
	)
}

// A goroutine gives up behind another session.
func TestLocalMutex_NextGoroutineHasThePlace(t *testing.T) {
	clientkind.NeedsSharing(t, "the ticket of a LocalMutex")
	inTeam(t, 0, teamTest{t.Name(), func(t *testing.T, m team) {
		ctx := t.Context()
		holder, last := m.held(t), m.rival(t)
		bound, cancel := context.WithCancel(ctx)
		one, two := m.asks(t, bound), m.asks(t, ctx)
		m.waitKeys(t, 2)
		ticket := etcdtest.Keys(t, m.outside, m.name+"/")
		call := etcdtest.Go(func() error { return last.Lock(ctx) })
		m.waitKeys(t, 3)
		cancel()
		require.Equal(t, context.Canceled, one.Wait(t))
		settled(t, two)
		require.NoError(t, holder.Unlock(ctx))
		require.NoError(t, two.Wait(t))
		require.Contains(t, []int64{ticket[0].CreateRevision, ticket[1].CreateRevision}, m.lock.Rev())
		settled(t, call)
		require.NoError(t, m.lock.Unlock(ctx))
		require.NoError(t, call.Wait(t))
		require.NoError(t, last.Unlock(ctx))
	}})
}

func TestLocalMutexTryLock(t *testing.T) {
	inTeam(t, 0, teamTest{t.Name(), func(t *testing.T, m team) {
		ctx := t.Context()
		require.NoError(t, m.lock.TryLock(ctx))
		calls := m.faults.KV()
		require.Equal(t, concurrency.ErrLocked, m.lock.TryLock(ctx), "another goroutine holds it")
		require.Equal(t, context.Canceled, m.lock.TryLock(cancelled()))
		require.Equal(t, calls, m.faults.KV(), "without a call")
		next := m.asks(t, ctx)
		require.NoError(t, m.lock.Unlock(ctx))
		require.NoError(t, next.Wait(t))
		require.Equal(t, concurrency.ErrLocked, m.lock.TryLock(ctx))
		require.NoError(t, m.lock.Unlock(ctx))
	}})
}

func TestLocalMutexIsHeldUntilItsKeyIsDeleted(t *testing.T) {
	inTeam(t, 0, teamTest{t.Name(), func(t *testing.T, m team) {
		ctx := t.Context()
		require.NoError(t, m.lock.Lock(ctx))
		deletion := m.faults.Hold(fault.Txn, 1)
		call := etcdtest.Go(func() error { return m.lock.Unlock(ctx) })
		requireClosed(t, deletion.Reached(), "the deletion")
		require.Equal(t, concurrency.ErrLocked, m.lock.TryLock(ctx))
		require.EqualValues(t, unheldRev, m.lock.Rev())
		require.Equal(t, concurrency.ErrLockReleased, context.Cause(m.lock.Ctx()))
		next := m.asks(t, ctx)
		deletion.Open()
		require.NoError(t, call.Wait(t))
		require.NoError(t, next.Wait(t))
		require.NoError(t, m.lock.Unlock(ctx))
	}})
}

func TestLocalMutexDo(t *testing.T) {
	inTeam(t, 0,
		teamTest{"passes on, and ends the context of the work before", func(t *testing.T, m team) {
			ctx := t.Context()
			var former context.Context
			working, stop := make(chan struct{}), make(chan struct{})
			join := m.faults.Hold(fault.Txn, 1)
			one := etcdtest.Go(func() error {
				return m.lock.Do(ctx, func(ctx context.Context) error {
					former = ctx
					close(working)
					<-stop
					return errWork
				})
			})
			settled(t, one)
			two := etcdtest.Go(func() error {
				return m.lock.Do(ctx, func(ctx context.Context) error {
					assert.Error(t, former.Err())
					assert.NoError(t, ctx.Err())
					assert.EqualValues(t, clientkind.Pick(1, 0), m.lock.Seq())
					return nil
				})
			})
			settled(t, two)
			join.Open()
			requireClosed(t, working, "the work")
			close(stop)
			require.Equal(t, errWork, one.Wait(t))
			require.NoError(t, two.Wait(t))
			m.waitKeys(t, 0)
		}},
	)
}

func TestLocalMutexDoThatIsLeft(t *testing.T) {
	passesOn := func(leave func(), recovered any) func(t *testing.T, m team) {
		return func(t *testing.T, m team) {
			ctx := t.Context()
			working, stop := make(chan struct{}), make(chan struct{})
			var passed any
			one := etcdtest.Go(func() error {
				defer func() { passed = recover() }()
				return m.lock.Do(ctx, func(context.Context) error {
					close(working)
					<-stop
					leave()
					return nil
				})
			})
			requireClosed(t, working, "the work")
			next := m.asks(t, ctx)
			close(stop)
			require.NoError(t, next.Wait(t))
			<-one.Done()
			require.Equal(t, recovered, passed)
			require.NoError(t, m.lock.Unlock(ctx))
			m.waitKeys(t, 0)
		}
	}
	inTeam(t, 0,
		teamTest{"by a panic", passesOn(func() { panic("of the work") }, "of the work")},
		teamTest{"by Goexit", passesOn(runtime.Goexit, nil)},
	)
}

// A panic in the layers of the client passes through, and strands nobody.
func TestLocalMutexPanicOfTheClient(t *testing.T) {
	inTeam(t, 0, teamTest{t.Name(), func(t *testing.T, m team) {
		ctx := t.Context()
		m.faults.Before(fault.Txn, 1, func() { panic("of the client") })
		require.PanicsWithValue(t, "of the client", func() { _ = m.lock.Lock(ctx) })
		require.NoError(t, m.lock.Lock(ctx))
		m.faults.Before(fault.Txn, 1, func() { panic("of the client") })
		require.PanicsWithValue(t, "of the client", func() { _ = m.lock.Unlock(ctx) })
		require.NoError(t, m.lock.Lock(ctx))
		require.NoError(t, m.lock.Unlock(ctx))
	}})
}

func TestLocalMutexExcludes(t *testing.T) {
	t.Parallel()
	l := newLockTest(t)
	ctx := t.Context()
	name := l.name
	type taker struct{ lock, unlock func(context.Context) error }
	var takers []taker
	for _, s := range []*concurrency.Session{l.session, session(t, l.outside)} {
		m := concurrency.NewLocalMutex(s, name)
		for range 4 {
			takers = append(takers, taker{m.Lock, m.Unlock})
		}
	}
	plain := concurrency.NewMutex(session(t, l.outside), name)
	takers = append(takers, taker{plain.Lock, plain.Unlock})
	inside, passed := 0, 0 // guarded by the lock alone: the race detector looks on
	var gaveUp atomic.Int64
	var wg sync.WaitGroup
	for i, m := range takers {
		wg.Go(func() {
			for n := range 50 {
				bound, cancel := context.WithCancel(ctx)
				if n%7 == i%7 {
					time.AfterFunc(time.Millisecond, cancel)
				}
				err := m.lock(bound)
				cancel()
				if err != nil {
					assert.Equal(t, context.Canceled, err)
					gaveUp.Add(1)
					continue
				}
				inside++
				assert.Equal(t, 1, inside)
				passed++
				inside--
				assert.NoError(t, m.unlock(ctx))
			}
		})
	}
	wg.Wait()
	require.EqualValues(t, 50*len(takers), int64(passed)+gaveUp.Load())
	l.waitKeys(t, 0)
}

func TestLocalMutexMisuse(t *testing.T) {
	t.Parallel()
	require.PanicsWithValue(t, "concurrency: nil session", func() { concurrency.NewLocalMutex(nil, "name") })
	for _, m := range []*concurrency.LocalMutex{{}, concurrency.NewLocalMutex(&concurrency.Session{}, "name")} {
		requireOurPanic(t, func() { _ = m.Lock(t.Context()) })
		requireOurPanic(t, func() { _ = m.TryLock(t.Context()) })
	}
	zero := &concurrency.LocalMutex{}
	for _, call := range []func(){
		func() { _ = zero.Unlock(t.Context()) },
		func() { zero.Ctx() },
		func() { zero.Key() },
		func() { zero.Rev() },
		func() { zero.Seq() },
	} {
		requireOurPanic(t, call)
	}
}

// An orphaned session has no deadline, so this process does not know when its lock is lost.
func TestLocalMutexOfAnOrphanedSessionIsNotPassedOn(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, n := remote(b)
		outside, _ := b.Client("outside")
		ctx, s := t.Context(), session(t, c, concurrency.WithTTL(6))
		m := concurrency.NewLocalMutex(s, "lock")
		require.NoError(t, m.Lock(ctx))
		next := etcdtest.Go(func() error { return m.Lock(ctx) })
		b.Sleep(time.Second) // it waits
		s.Orphan()
		n.Stall(time.Minute)
		rival := concurrency.NewMutex(session(t, outside), "lock")
		require.NoError(t, rival.Lock(ctx)) // the lease has expired
		require.NoError(t, m.Unlock(ctx))
		requireExpired(t, next.Wait(t)) // the rival has the lock
		require.NoError(t, rival.Unlock(ctx))
	})
}

// How long a lock is kept depends on the latest release of its name, by whichever handle.
func TestLocalMutex_RemembersReleasesByName(t *testing.T) {
	clientkind.NeedsSharing(t, "the ticket of a LocalMutex")
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		ctx, earlier := t.Context(), concurrency.NewLocalMutex(l.session, "slow")
		require.NoError(t, earlier.Lock(ctx))
		l.network.Stall(time.Second)
		require.NoError(t, earlier.Unlock(ctx))

		for passedOn, name := range []string{"other", "slow"} {
			m := concurrency.NewLocalMutex(l.session, name)
			require.NoError(t, m.Lock(ctx))
			next := startBlocked(t, ctx, m.Lock)
			require.NoError(t, m.Unlock(ctx))
			require.NoError(t, next.Wait(t))
			require.EqualValues(t, passedOn, m.Seq(), name)
		}
	})
}
