package api_test

import (
	"context"
	"fmt"
	"path"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// A handOver is a way in which a session leaves its lease to another client.
type handOver struct {
	adopted, orphans bool // otherwise it was granted the lease, and ends with its context
}

// A predecessor is a session that is about to leave its lease to another client.
type predecessor struct {
	*lockTest
	lease clientv3.LeaseID
	end   func()
}

func eachHandOver(t *testing.T, test func(t *testing.T, p predecessor)) {
	t.Parallel()
	for name, h := range map[string]handOver{
		"AdoptedAndOrphaned": {true, true}, "AdoptedAndCanceled": {true, false},
		"GrantedAndOrphaned": {false, true}, "GrantedAndCanceled": {false, false},
	} {
		t.Run(name, func(t *testing.T) {
			virtualLockTest(t, func(t *testing.T, l *lockTest) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				opts := []concurrency.SessionOption{concurrency.WithContext(ctx)}
				if h.adopted {
					opts = append(opts, concurrency.WithLease(granted(t, l.outside, 60)))
				}
				l.name = prefix(t) // all servers in virtual time grant the same lease IDs
				l.session = session(t, l.client, opts...)
				l.mutex = l.handle()
				p := predecessor{l, leaseInKey(t, l.mutex), cancel}
				if h.orphans {
					p.end = l.session.Orphan
				} else if !h.adopted {
					l.session.Lease() // nothing else tells such a session that others may know its lease
				}
				test(t, p)
			})
		})
	}
}

// leaseInKey returns the lease of a handle without asking its session.
func leaseInKey(t *testing.T, m *concurrency.Mutex) clientv3.LeaseID {
	guard := m.IsOwner()
	id, err := strconv.ParseInt(path.Base(string(guard.KeyBytes())), 16, 64)
	require.NoError(t, err)
	return clientv3.LeaseID(id)
}

// successor returns a session on the lease with another client.
func (p predecessor) successor(t *testing.T) *concurrency.Session {
	return session(t, p.outside, concurrency.WithLease(p.lease))
}

// failToJoin makes a call give up whose join never reaches the server.
func (p predecessor) failToJoin(t *testing.T) {
	p.faults.Hold(fault.Txn, 1)
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	require.Equal(t, context.DeadlineExceeded, p.mutex.Lock(ctx))
}

// requireKeeps lets the predecessor's background work finish, and requires that the holder still owns.
func (p predecessor) requireKeeps(t *testing.T, h holder) {
	t.Helper()
	time.Sleep(time.Minute)
	require.True(t, p.isTrue(t, h.owns()), "the predecessor has deleted the successor's key")
}

func TestHandOver_SweeperSparesTheSuccessor(t *testing.T) {
	eachHandOver(t, func(t *testing.T, p predecessor) {
		p.failToJoin(t)
		p.end()
		h := lockOf(p.successor(t), p.name)
		require.NoError(t, h.take(t.Context()))
		p.requireKeeps(t, h)
	})
}

func TestHandOver_ReadInFlightSparesTheSuccessor(t *testing.T) {
	eachHandOver(t, func(t *testing.T, p predecessor) {
		read := p.faults.HoldAll(fault.Get)
		p.failToJoin(t)
		p.end()
		h := lockOf(p.successor(t), p.name)
		require.NoError(t, h.take(t.Context()))
		read.Open()
		p.requireKeeps(t, h)
	})
}

// The session has found the key of a late join while it was open, but its deletion has not got through.
func TestHandOver_DeletionOfAFoundKeyIsNotRetried(t *testing.T) {
	eachHandOver(t, func(t *testing.T, p predecessor) {
		p.faults.After(fault.Get, 1, func(error) { p.faults.Refuse(fault.Txn, 5, codes.Unavailable, "etcdserver: leader changed") })
		deletion := p.faults.Hold(fault.Txn, 7)
		p.givesUp(t, 1, p.mutex.Lock)
		requireClosed(t, deletion.Reached(), "the deletion")
		p.end()
		h := lockOf(p.successor(t), p.name)
		require.NoError(t, h.take(t.Context()))
		etcdtest.Settle()
		deletion.Open()
		p.requireKeeps(t, h)
	})
}

// A try that has not seen the whole queue leaves a search behind, which finds all keys of the lease. The
// successor is another process, so this one doesn't know that the key is in use.
func TestHandOver_PlannedSearchSparesTheSuccessor(t *testing.T) {
	eachHandOver(t, func(t *testing.T, p predecessor) {
		rival := p.held(t)
		require.Equal(t, concurrency.ErrLocked, p.rw().TryRLock(t.Context()))
		p.end()
		require.NoError(t, rival.Unlock(t.Context()))
		_, err := p.outside.Put(t.Context(), fmt.Sprintf("%s/%x", p.name, p.lease), "", clientv3.WithLease(p.lease))
		require.NoError(t, err)
		time.Sleep(30 * time.Second)
		require.Len(t, p.sessionKeys(t), 1)
	})
}

func TestHandOver_ResignAfterAFailedCampaignSparesTheSuccessor(t *testing.T) {
	eachHandOver(t, func(t *testing.T, p predecessor) {
		e := concurrency.NewElection(p.session, p.name)
		p.faults.Hold(fault.Txn, 1)
		campaign := startBlocked(t, t.Context(), func(ctx context.Context) error { return e.Campaign(ctx, "value") })
		p.end()
		h := leadershipOf(p.successor(t), p.name)
		require.NoError(t, h.take(t.Context()))
		require.NoError(t, e.Resign(t.Context()))
		require.Equal(t, concurrency.ErrSessionExpired, campaign.Wait(t))
		p.requireKeeps(t, h)
	})
}

// The campaign finds the key, and gives up while it sets the value.
func TestHandOver_CallThatHasNotWaitedSparesTheSuccessor(t *testing.T) {
	eachHandOver(t, func(t *testing.T, p predecessor) {
		p.end()
		h := leadershipOf(p.successor(t), p.name)
		require.NoError(t, h.take(t.Context()))
		p.faults.Hold(fault.Txn, 2)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Equal(t, context.DeadlineExceeded, concurrency.NewElection(p.session, p.name).Campaign(ctx, "another value"))
		p.requireKeeps(t, h)
	})
}

func TestHandOver_TicketThatWasWaitedWithIsDeleted(t *testing.T) {
	eachHandOver(t, func(t *testing.T, p predecessor) {
		p.end()
		p.held(t)
		p.faults.LoseAnswer(fault.Txn, 1, nil) // so the call only finds its ticket
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Equal(t, context.DeadlineExceeded, p.mutex.Lock(ctx))
		require.Empty(t, p.sessionKeys(t))
	})
}

// Another client renews the lease, so the key of a waiter that was cut off would never expire.
func TestHandOver_WaiterPastItsDeadlineLeavesNoKey(t *testing.T) {
	t.Parallel()
	eachLock(t, kindsNamed("Mutex", "Reader"), func(t *testing.T, l *lockTest, _ holder) {
		l.name = prefix(t)
		l.held(t)
		cutOff := session(t, l.client, concurrency.WithTTL(6))
		l.session = session(t, l.outside, concurrency.WithLease(cutOff.Lease()))
		waiter := startBlocked(t, t.Context(), l.kind.handle(cutOff, l.name).take)
		l.network.Stall(2 * cutOff.TTL())
		require.Equal(t, concurrency.ErrSessionExpired, waiter.Wait(t))
		l.waitCleanedUp(t)
	})
}

func TestHandOver_TicketThatWasHeldIsDeleted(t *testing.T) {
	eachHandOver(t, func(t *testing.T, p predecessor) {
		p.end()
		p.faults.LoseAnswer(fault.Txn, 1, nil) // so the call only finds its ticket
		require.NoError(t, p.mutex.Lock(t.Context()))
		require.Equal(t, context.Canceled, p.mutex.Unlock(cancelled()))
		etcdtest.Settle()
		require.Empty(t, p.sessionKeys(t))
	})
}

func TestHandOver_CloseEndsAReleaseThatIsLate(t *testing.T) {
	eachHandOver(t, func(t *testing.T, p predecessor) {
		require.NoError(t, p.mutex.Lock(t.Context()))
		outage := p.faults.HoldAll(fault.Txn)
		p.end()
		require.Equal(t, context.Canceled, p.mutex.Unlock(cancelled()))
		require.Equal(t, context.Canceled, p.session.CloseContext(cancelled()))
		h := lockOf(p.successor(t), p.name)
		require.NoError(t, h.take(t.Context()))
		outage.Open()
		p.requireKeeps(t, h)
	})
}

func TestHandOver_AskingForTheLeaseAfterCloseEndsAReleaseThatIsLate(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		require.NoError(t, l.mutex.Lock(t.Context()))
		outage := l.faults.HoldAll(fault.Txn)
		require.Equal(t, context.Canceled, l.mutex.Unlock(cancelled()))
		require.Equal(t, context.Canceled, l.session.CloseContext(cancelled()))
		p := predecessor{lockTest: l, lease: l.session.Lease()}
		h := lockOf(p.successor(t), p.name)
		require.NoError(t, h.take(t.Context()))
		etcdtest.Settle()
		outage.Open()
		p.requireKeeps(t, h)
	})
}

func TestHandOver_CloseLeavesTheTicketOfAWaiterToTheSuccessor(t *testing.T) {
	eachHandOver(t, func(t *testing.T, p predecessor) {
		rival := p.held(t)
		former := startBlocked(t, t.Context(), p.mutex.Lock)
		p.end()
		next := startBlocked(t, t.Context(), lockOf(p.successor(t), p.name).take)
		require.Equal(t, context.Canceled, p.session.CloseContext(cancelled()))
		require.Equal(t, concurrency.ErrSessionExpired, former.Wait(t))
		require.NoError(t, rival.Unlock(t.Context()))
		require.NoError(t, next.Wait(t))
	})
}

// No other client uses the key of a reader.
func TestHandOver_KeysWithASuffixAreStillCleanedUp(t *testing.T) {
	eachHandOver(t, func(t *testing.T, p predecessor) {
		p.end()
		p.givesUp(t, 1, p.rw().RLock)
		require.Empty(t, p.sessionKeys(t))
	})
}

// etcd's lock service adopts the lease for each call, and orphans that session at once. The next call adopts it while the
// response to a join is in flight.
func TestHandOver_LaterSessionOfTheClientStopsNoCleanup(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.name = prefix(t)
		lease := concurrency.WithLease(granted(t, l.outside, 60))
		first := session(t, l.client, lease)
		first.Orphan()
		l.faults.HoldAnswer(fault.Txn, 1)
		ctx, giveUp := context.WithCancel(t.Context())
		call := startBlocked(t, ctx, readerOf(first, l.name).take)
		l.waitKeys(t, 1)

		l.session = session(t, l.client, lease)
		giveUp()
		require.Equal(t, context.Canceled, call.Wait(t))
		require.Empty(t, l.sessionKeys(t))
	})
}

func TestHandOver_LeaseThatNobodyWasGivenIsCleanedUp(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		l.mutex = concurrency.NewMutex(session(t, l.client, concurrency.WithContext(ctx)), l.name)
		kv := l.delayJoin(nil)
		giveUp(t, l, kv)
		cancel()
		time.Sleep(5 * time.Second)
		require.True(t, kv.land(t).Succeeded)
		time.Sleep(10 * time.Second)
		require.Empty(t, etcdtest.Keys(t, l.outside, l.name))
	})
}

func TestHandOver_SuccessorContinuesWithTheTicket(t *testing.T) {
	t.Parallel()
	for name, getsItBack := range map[string]bool{"Adopted": false, "Granted": true} {
		t.Run(name, func(t *testing.T) {
			virtualLockTest(t, func(t *testing.T, l *lockTest) {
				ctx := t.Context()
				l.name = prefix(t)
				former, successor := l.session, session(t, l.outside, concurrency.WithLease(l.session.Lease()))
				if getsItBack {
					former, successor = successor, former
				}
				useOnce := func(name string) {
					require.NoError(t, concurrency.NewMutex(successor, name).Do(ctx, func(context.Context) error { return nil }))
				}
				useOnce(l.name)
				term := leadershipOf(former, l.name)
				require.NoError(t, term.take(ctx))
				token := term.Rev()
				useOnce(prefix(t))
				require.NoError(t, concurrency.NewRWMutex(successor, prefix(t)).RDo(ctx, func(context.Context) error { return nil }))
				former.Orphan()
				next := leadershipOf(successor, l.name)
				require.NoError(t, next.take(ctx))
				require.Equal(t, token, next.Rev())
			})
		})
	}
}
