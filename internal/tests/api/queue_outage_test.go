package api_test

import (
	"context"
	"math"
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

const (
	standbyTTL = 10 * time.Second
	// standbyOutage ends the session of a standby, and its lease.
	standbyOutage = 2 * standbyTTL
)

// A standby waits behind the key "holder" with one of upstream's two calls. Nobody has asked for its lease or its end.
type standby struct {
	*lockTest
	bubble     *virtual.Bubble
	trace      *record
	election   *concurrency.Election // nil if the standby uses its mutex
	endContext context.CancelFunc    // of the session

	call   *etcdtest.Call
	cancel context.CancelFunc // of the call
}

// eachStandby runs a test for a Lock and a Campaign that wait.
func eachStandby(t *testing.T, test func(t *testing.T, s *standby)) {
	t.Helper()
	for _, call := range []string{"Lock", "Campaign"} {
		t.Run(call, func(t *testing.T) {
			t.Parallel()
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, s := b.T(), &standby{bubble: b, trace: &record{}}
				parent, cancel := context.WithCancel(context.Background())
				t.Cleanup(cancel)
				s.endContext = cancel
				s.lockTest = lockTestIn(b, "name", concurrency.WithTTL(10), concurrency.WithContext(parent), s.trace.option())
				if call == "Campaign" {
					s.election = concurrency.NewElection(s.session, s.name)
				}

				s.put(t, "name/holder", clientv3.NoLease)
				s.start(t)
				s.waitKeys(t, 2)
				etcdtest.Settle()
				test(t, s)
			})
		})
	}
}

func (s *standby) start(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	s.call, s.cancel = etcdtest.Go(func() error { return s.ask(ctx) }), cancel
}

func (s *standby) ask(ctx context.Context) error {
	if s.election != nil {
		return s.election.Campaign(ctx, "standby")
	}
	return s.mutex.Lock(ctx)
}

// cutOff stalls the standby's network, and returns when its session has passed its deadline. back waits for the end of the stall.
func (s *standby) cutOff() (back func()) {
	end := time.Now().Add(standbyOutage)
	s.network.Stall(standbyOutage)
	time.Sleep(standbyTTL + time.Second)
	return func() {
		time.Sleep(time.Until(end))
		etcdtest.Settle()
	}
}

// returns requires that the call returns at once, and returns its error.
func (s *standby) returns(t *testing.T) error {
	t.Helper()
	return within(t, 200*time.Millisecond, func() error { return s.call.Wait(t) })
}

func TestOutage_WaiterFailsWhenTheHolderIsGone(t *testing.T) {
	t.Parallel()
	eachStandby(t, func(t *testing.T, s *standby) {
		done := s.session.Done()
		back := s.cutOff()
		require.NoError(t, within(t, time.Millisecond, func() error { <-done; return nil }))
		etcdtest.RequireBlocked(t, s.call)

		back()
		etcdtest.RequireBlocked(t, s.call)
		s.delete(t, "name/holder")
		require.Equal(t, concurrency.ErrSessionExpired, s.returns(t))
	})
}

func TestOutage_WaiterFailsATTLAfterEtcdHasResponded(t *testing.T) {
	t.Parallel()
	eachStandby(t, func(t *testing.T, s *standby) {
		s.session.Done()
		began := time.Now()
		s.cutOff()
		require.Equal(t, concurrency.ErrSessionExpired, s.call.Wait(t))
		require.InDelta(t, (standbyOutage + standbyTTL).Seconds(), time.Since(began).Seconds(), 0.1)
	})
}

func TestOutage_WaiterDoesNotTakeAFailingWatchForTheHoldersEnd(t *testing.T) {
	t.Parallel()
	eachStandby(t, func(t *testing.T, s *standby) {
		s.session.Done()
		back := s.cutOff()
		s.faults.Refuse(fault.Watch, 1e6, codes.Unavailable, "over quota")
		back()
		time.Sleep(standbyTTL * 9 / 10)
		etcdtest.RequireBlocked(t, s.call)
	})
}

func TestOutage_WaiterDoesNotWaitForALaterHolder(t *testing.T) {
	t.Parallel()
	eachStandby(t, func(t *testing.T, s *standby) {
		s.session.Done()
		back := s.cutOff()
		s.delete(t, "name/holder")
		s.held(t)
		back()
		require.Equal(t, concurrency.ErrSessionExpired, s.returns(t))
	})
}

// etcd extends the lease after a restart. If the key stayed, it would get the lock, although nobody works under it.
func TestOutage_WaiterGivesUpItsPlace(t *testing.T) {
	t.Parallel()
	eachStandby(t, func(t *testing.T, s *standby) {
		lease := s.session.Lease()
		require.NoError(t, s.bubble.Restart(standbyOutage))
		s.waitKeys(t, 1)
		require.True(t, lives(t, s.outside, lease))
		etcdtest.RequireBlocked(t, s.call)
	})
}

func TestOutage_CallThatHasNotJoinedWaitsToo(t *testing.T) {
	t.Parallel()
	eachStandby(t, func(t *testing.T, s *standby) {
		s.session.Done()
		s.cancel()
		require.Equal(t, context.Canceled, s.returns(t))
		s.network.Stall(time.Second)
		s.start(t)

		s.cutOff()()
		etcdtest.RequireBlocked(t, s.call)
		s.delete(t, "name/holder")
		require.Equal(t, concurrency.ErrSessionExpired, s.returns(t))
	})
}

// interruptions are the ways in which a program ends a call that waits out an outage.
var interruptions = map[string]struct {
	interrupt func(*standby)
	want      error
}{
	"cancel":             {func(s *standby) { s.cancel() }, context.Canceled},
	"Close":              {func(s *standby) { go s.session.Close() }, concurrency.ErrSessionExpired},
	"Orphan":             {func(s *standby) { s.session.Orphan() }, concurrency.ErrSessionExpired},
	"WithContext":        {func(s *standby) { s.endContext() }, concurrency.ErrSessionExpired},
	"client.Close":       {func(s *standby) { s.client.Close() }, context.Canceled},
	"client.Lease.Close": {func(s *standby) { s.client.Lease.Close() }, concurrency.ErrSessionExpired},
}

func TestOutage_WaiterCanBeInterrupted(t *testing.T) {
	t.Parallel()
	for name, tc := range interruptions {
		t.Run(name+" while etcd is away", func(t *testing.T) {
			eachStandby(t, func(t *testing.T, s *standby) {
				s.cutOff()
				tc.interrupt(s)
				require.Equal(t, tc.want, s.returns(t))
			})
		})
		t.Run(name+" behind the holder", func(t *testing.T) {
			eachStandby(t, func(t *testing.T, s *standby) {
				s.cutOff()()
				tc.interrupt(s)
				require.Equal(t, tc.want, s.returns(t))
			})
		})
	}
}

func TestOutage_CandidateThatIsClosedHasLeft(t *testing.T) {
	t.Parallel()
	eachStandby(t, func(t *testing.T, s *standby) {
		s.cutOff()()
		require.NoError(t, s.session.Close())
		require.Equal(t, concurrency.ErrSessionExpired, s.returns(t))
		if s.election == nil {
			require.Empty(t, s.trace.of("Finished"))
		} else {
			require.NoError(t, s.trace.one(t, "Finished").line.Err)
		}
	})
}

func TestOutage_ResignWithdrawsTheWaiter(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.held(t)
		e := concurrency.NewElection(l.session, l.name)
		campaign := l.waits(t, 2, func() error { return e.Campaign(t.Context(), "") })
		l.network.Stall(2 * time.Minute)
		time.Sleep(90 * time.Second)

		require.NoError(t, within(t, time.Millisecond, func() error { return e.Resign(t.Context()) }))
		require.Equal(t, concurrency.ErrSessionExpired, campaign.Wait(t))
	})
}

func TestOutage_WaiterThatRequiresALeader(t *testing.T) {
	t.Parallel()
	ask := func(t *testing.T, s *standby) *etcdtest.Call {
		return startBlocked(t, clientv3.WithRequireLeader(t.Context()), s.ask)
	}
	t.Run("waits for a member to respond", func(t *testing.T) {
		eachStandby(t, func(t *testing.T, s *standby) {
			call := ask(t, s)
			s.cutOff()()
			etcdtest.RequireBlocked(t, call)
		})
	})
	t.Run("does not wait for a quorum", func(t *testing.T) {
		eachStandby(t, func(t *testing.T, s *standby) {
			call := ask(t, s)
			s.faults.Refuse(fault.Get, math.MaxInt32, codes.Unavailable, rpctypes.ErrNoLeader.Error())
			s.cutOff()
			require.Equal(t, concurrency.ErrSessionExpired, promptly(t, call))
			etcdtest.RequireBlocked(t, s.call)
		})
	})
}

// Upstream has none of these, so no loop relies on a delay.
func TestOutage_OtherWaitersFailAtTheDeadline(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.held(t)
		ctx := t.Context()
		lent, err := openLocks(t, l.client).Session(ctx)
		require.NoError(t, err)
		calls := []*etcdtest.Call{
			etcdtest.Go(func() error { return l.mutex.Do(ctx, mustNotRun(t)) }),
			etcdtest.Go(func() error { return concurrency.NewElection(l.session, l.name).Lead(ctx, "", mustNotRun(t)) }),
			etcdtest.Go(func() error { return concurrency.NewLocalMutex(l.session, l.name).Lock(ctx) }),
			etcdtest.Go(func() error { return l.rw().Lock(ctx) }),
			etcdtest.Go(func() error { return concurrency.NewMutex(lent, l.name).Lock(ctx) }),
		}
		etcdtest.Settle()

		l.network.Stall(2 * time.Minute)
		time.Sleep(time.Minute)
		for _, call := range calls {
			require.ErrorIs(t, within(t, time.Second, func() error { return call.Wait(t) }), concurrency.ErrSessionExpired)
		}
	})
}
