package api_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// requireWins requires that the standby's call succeeds with a key on the session's lease, which is the only one.
func (s *standby) requireWins(t *testing.T) {
	t.Helper()
	require.NoError(t, s.returns(t))
	key, guard, held, value := s.mutex.Key(), s.mutex.IsOwner(), s.mutex.Ctx(), ""
	if e := s.election; e != nil {
		key, guard, held, value = e.Key(), e.IsLeader(), e.Ctx(), "standby"
	}

	require.Equal(t, fmt.Sprintf("name/%x", s.session.Lease()), key)
	require.Equal(t, []string{key}, s.sessionKeys(t))
	require.Equal(t, value, string(etcdtest.Keys(t, s.outside, "name/")[0].Value))
	require.True(t, s.isTrue(t, guard))
	survives(t, s.session, 2)
	require.NoError(t, held.Err())
	etcdtest.WaitLeases(t, s.outside, 1)
}

// holdNewLease takes the standby through an outage, up to the response that grants its new lease.
func (s *standby) holdNewLease(t *testing.T) *fault.Gate {
	t.Helper()
	s.cutOff()()
	grant := s.faults.HoldAnswer(fault.Grant, 1)
	s.delete(t, "name/holder")
	requireClosed(t, grant.Reached(), "the new lease")
	return grant
}

func TestNewLease_LetsTheWaiterWin(t *testing.T) {
	t.Parallel()
	eachStandby(t, func(t *testing.T, s *standby) {
		for range 2 { // the second outage replaces the replacement
			require.NoError(t, s.bubble.Restart(standbyOutage))
			time.Sleep(standbyTTL / 2)
			s.waitKeys(t, 1)
			s.waitKeys(t, 2)
			etcdtest.WaitLeases(t, s.outside, 1)
		}
		s.delete(t, "name/holder")
		s.requireWins(t)

		require.NoError(t, s.session.Close())
		etcdtest.WaitLeases(t, s.outside, 0)
		etcdtest.Settle()
		require.Empty(t, s.bubble.LibraryGoroutines())
	})
}

// etcd has extended the lease, which would otherwise live for most of a TTL.
func TestNewLease_RevokesTheFormerOne(t *testing.T) {
	t.Parallel()
	eachStandby(t, func(t *testing.T, s *standby) {
		former := clientv3.LeaseID(etcdtest.Keys(t, s.outside, "name/")[1].Lease)
		require.NoError(t, s.bubble.Restart(standbyOutage))
		s.delete(t, "name/holder")
		require.NoError(t, within(t, stallTime, func() error { return s.call.Wait(t) }))
		require.False(t, lives(t, s.outside, former))
	})
}

func TestNewLease_IsOneAcquisitionInTheTrace(t *testing.T) {
	t.Parallel()
	eachStandby(t, func(t *testing.T, s *standby) {
		s.holdNewLease(t).Open()
		s.requireWins(t)

		hooks := slices.DeleteFunc(s.trace.names(), func(hook string) bool { return hook == "Repeated" })
		require.Equal(t, []string{"Opened", "Requested", "Joined", "Waiting", "Ended", "Opened", "Joined", "Acquired"}, hooks)
		acquired := s.trace.one(t, "Acquired").line
		require.Equal(t, s.trace.one(t, "Requested").line.ID, acquired.ID)
		require.Equal(t, s.session.Lease(), acquired.Lease)
		require.Equal(t, s.sessionKeys(t), []string{acquired.Key})
	})
}

func TestNewLease_NotIfTheProgramCanTell(t *testing.T) {
	t.Parallel()
	for name, tell := range map[string]func(*testing.T, *concurrency.Session){
		"Lease":    func(_ *testing.T, s *concurrency.Session) { s.Lease() },
		"Ctx":      func(_ *testing.T, s *concurrency.Session) { s.Ctx() },
		"Done":     func(_ *testing.T, s *concurrency.Session) { s.Done() },
		"Deadline": func(_ *testing.T, s *concurrency.Session) { s.Deadline() },
		"Health":   func(t *testing.T, s *concurrency.Session) { require.NoError(t, s.Health()) },
		"a copy":   func(_ *testing.T, s *concurrency.Session) { new(*s).Done() },
		"a lock that was released": func(t *testing.T, s *concurrency.Session) {
			require.NoError(t, concurrency.NewSemaphore(s, "other", 1).Do(t.Context(), func(context.Context) error { return nil }))
		},
		"a resumed lock": func(_ *testing.T, s *concurrency.Session) { concurrency.ResumeMutex(s, "other", "other/1", 1) },
		"a barrier": func(t *testing.T, s *concurrency.Session) {
			require.NoError(t, concurrency.NewBarrier(s.Client(), "barrier").HoldWith(t.Context(), s))
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachStandby(t, func(t *testing.T, s *standby) {
				tell(t, s.session)
				s.cutOff()()
				s.delete(t, "name/holder")
				require.Equal(t, concurrency.ErrSessionExpired, s.returns(t))
				require.Equal(t, 1, s.faults.Count(fault.Grant))
			})
		})
	}
}

func TestNewLease_NotAfterACallHasReportedTheLoss(t *testing.T) {
	t.Parallel()
	eachStandby(t, func(t *testing.T, s *standby) {
		back := s.cutOff()
		require.Equal(t, rpctypes.ErrLeaseNotFound, concurrency.NewMutex(s.session, "other").Lock(t.Context()))
		back()
		s.delete(t, "name/holder")
		require.Equal(t, concurrency.ErrSessionExpired, s.returns(t))
		require.True(t, isClosed(s.session.Done()))
	})
}

// The other call has sent its join, and is refused. The deadline passes while it waits for its cleanup.
func TestNewLease_AfterACallHasFailedForAnotherReason(t *testing.T) {
	t.Parallel()
	eachStandby(t, func(t *testing.T, s *standby) {
		s.faults.Refuse(fault.Txn, 1, codes.Unavailable, "etcdserver: request timed out")
		s.faults.Before(fault.Txn, 2, func() {
			s.network.Stall(standbyOutage)
			time.Sleep(standbyTTL - 300*time.Millisecond)
		})
		s.faults.Refuse(fault.Txn, 2, codes.PermissionDenied, "refused")
		require.ErrorContains(t, concurrency.NewMutex(s.session, "other").Lock(t.Context()), "refused")

		time.Sleep(standbyOutage)
		s.delete(t, "name/holder")
		require.NoError(t, s.returns(t))
	})
}

func TestNewLease_NotForAGivenLease(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.held(t)
		m := concurrency.NewMutex(session(t, l.client, concurrency.WithLease(granted(t, l.outside, 10))), l.name)
		call := l.waits(t, 2, func() error { return m.Lock(t.Context()) })
		l.network.Stall(15 * time.Second)
		require.Equal(t, concurrency.ErrSessionExpired, call.Wait(t))
		require.Empty(t, l.faults.Count(fault.Revoke))
	})
}

// Whoever revokes a lease wants its owner out of the queue.
func TestNewLease_NotAfterARevocation(t *testing.T) {
	t.Parallel()
	eachStandby(t, func(t *testing.T, s *standby) {
		_, err := s.outside.Revoke(t.Context(), clientv3.LeaseID(etcdtest.Keys(t, s.outside, "name/")[1].Lease))
		require.NoError(t, err)
		require.Equal(t, concurrency.ErrSessionExpired, s.returns(t))
		require.Equal(t, rpctypes.ErrLeaseNotFound, s.ask(t.Context()))
	})
}

func TestNewLease_IsGivenBackIfTheProgramHasSeenTheEnd(t *testing.T) {
	t.Parallel()
	eachStandby(t, func(t *testing.T, s *standby) {
		grant := s.holdNewLease(t)
		require.Equal(t, concurrency.ErrDeadline, s.session.Health())
		grant.Open()

		require.Equal(t, concurrency.ErrSessionExpired, s.returns(t))
		require.True(t, isClosed(s.session.Done()))
		require.False(t, lives(t, s.outside, s.trace.of("Opened")[1].session.Lease))
		require.Len(t, s.trace.of("Ended"), 2)
	})
}

func TestNewLease_CanBeInterrupted(t *testing.T) {
	t.Parallel()
	for name, tc := range interruptions {
		t.Run(name, func(t *testing.T) {
			eachStandby(t, func(t *testing.T, s *standby) {
				s.holdNewLease(t)
				tc.interrupt(s)
				require.Equal(t, tc.want, s.returns(t))
				etcdtest.WaitLeases(t, s.outside, 0)
			})
		})
	}
}

func TestNewLease_ThatIsRefusedFailsTheCall(t *testing.T) {
	t.Parallel()
	eachStandby(t, func(t *testing.T, s *standby) {
		s.cutOff()()
		s.deny(fault.Grant)
		s.delete(t, "name/holder")
		require.Equal(t, concurrency.ErrSessionExpired, s.returns(t))
		require.ErrorIs(t, s.trace.one(t, "OpenFailed").session.Err, rpctypes.ErrPermissionDenied)
	})
}

func TestNewLease_IsSharedByTheWaitersOfASession(t *testing.T) {
	t.Parallel()
	eachStandby(t, func(t *testing.T, s *standby) {
		calls := []*etcdtest.Call{s.call}
		for range 10 {
			calls = append(calls, etcdtest.Go(func() error { return s.handle().Lock(t.Context()) }))
		}
		etcdtest.Settle()

		s.holdNewLease(t).Open()
		for _, call := range calls {
			require.NoError(t, call.Wait(t))
		}
		require.Equal(t, 2, s.faults.Count(fault.Grant))
		require.Len(t, s.sessionKeys(t), 1)
	})
}

// None of these lets the program tell, and all of them go on with the new lease.
func TestNewLease_ServesHandlesFromBefore(t *testing.T) {
	t.Parallel()
	eachStandby(t, func(t *testing.T, s *standby) {
		ctx, work := t.Context(), func(context.Context) error { return nil }
		require.Equal(t, concurrency.ErrLocked, s.handle().TryLock(ctx))
		require.Equal(t, concurrency.ErrLocked, concurrency.NewLocalMutex(s.session, s.name).TryLock(ctx))
		require.Equal(t, standbyTTL, s.session.TTL())
		leaders := concurrency.NewElection(s.session, "other").Observe(ctx)
		all := []func(context.Context, func(context.Context) error) error{
			concurrency.NewMutex(s.session, "other").Do,
			concurrency.NewLocalMutex(s.session, "other").Do,
			concurrency.NewRWMutex(s.session, "other").RDo,
			concurrency.NewSemaphore(s.session, "other", 2).Do,
			concurrency.NewMultiMutex(s.session, "other", "third").Do,
		}
		barrier := concurrency.NewDoubleBarrier(s.session, "barrier", 1)

		s.holdNewLease(t).Open()
		s.requireWins(t)
		require.NoError(t, concurrency.NewElection(s.session, "other").Lead(ctx, "", func(context.Context) error {
			require.EqualValues(t, s.session.Lease(), (<-leaders).Kvs[0].Lease)
			return nil
		}))
		for _, do := range all {
			require.NoError(t, do(ctx, work))
		}
		require.NoError(t, barrier.Enter(ctx))
		require.NoError(t, barrier.Leave(ctx))
	})
}

// The slow call has a response which says that it owns, but its lease has been replaced and revoked since.
func TestNewLease_MakesNoStaleResponseASuccess(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, l := b.T(), lockTestIn(b, "name", concurrency.WithTTL(10))
		l.put(t, "name/holder", clientv3.NoLease)
		waiter := l.waits(t, 2, func() error { return l.mutex.Lock(t.Context()) })
		etcdtest.Settle()

		resume := make(chan struct{})
		l.faults.After(fault.Txn, 1, func(error) { <-resume })
		free := concurrency.NewMutex(l.session, "free")
		slow := etcdtest.Go(func() error { return free.Lock(t.Context()) })
		etcdtest.WaitKeys(t, l.outside, "free/", 1)

		l.network.Stall(standbyOutage)
		l.delete(t, "name/holder")
		require.NoError(t, waiter.Wait(t))
		close(resume)
		require.NoError(t, slow.Wait(t))
		require.True(t, l.owns(t, free))
		require.Len(t, l.sessionKeys(t), 2)
	})
}
