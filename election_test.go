package concurrency_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	upstream "go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/namespace"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestNewElection(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	t.Run("its keys lie under the name and a slash", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		b.wins(t, b.election, "v")
		require.Equal(t, fmt.Sprintf("%s/%x", b.name, b.session.Lease()), b.election.Key())
		b.leads(t, b.election, "v")
	})
	t.Run("its keys lie under a slash if the name is empty", func(t *testing.T) {
		t.Parallel()
		c := etcdtest.New(t).Client(t) // alone: this line is everybody's
		s := session(t, c)
		e := concurrency.NewElection(s, "")
		require.NoError(t, e.Campaign(ctx, "v"))
		require.Equal(t, fmt.Sprintf("/%x", s.Lease()), e.Key())
	})
	t.Run("makes no call", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		b.faults.Reset()
		b.handle()
		require.Equal(t, "no calls", b.faults.String())
	})
	t.Run("panics if s is nil", func(t *testing.T) {
		t.Parallel()
		requireOurPanic(t, func() { concurrency.NewElection(nil, "name") })
		requireOurPanic(t, func() { concurrency.ResumeElection(nil, "name", "name/1", 1) })
	})
	t.Run("on the zero session cannot be used", func(t *testing.T) {
		t.Parallel()
		e := concurrency.NewElection(&concurrency.Session{}, "name")
		require.Empty(t, e.Key())
		require.Zero(t, e.Rev())
		require.Nil(t, e.Header())
		require.Equal(t, concurrency.ErrElectionNotLeader, e.Proclaim(ctx, "v"))
		require.NoError(t, e.Resign(ctx))
		requireOurPanic(t, func() { e.Campaign(ctx, "v") })
	})
}

func TestElectionCampaignMakesACandidateWithTheValue(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.rival(t), "first")
	call := b.waits(t, ctx, b.election, "second", 2)
	kv := b.waitKeys(t, 2)[1]
	require.Equal(t, "second", string(kv.Value))
	require.Equal(t, int64(b.session.Lease()), kv.Lease)
	require.NoError(t, b.session.Close())
	require.Equal(t, concurrency.ErrSessionExpired, call.Wait(t))
}

func TestElectionCandidatesLeadInTheOrderInWhichTheyCame(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	candidates := []*concurrency.Election{b.election, b.rival(t), b.rival(t), b.rival(t)}
	calls := make([]*etcdtest.Call, len(candidates))
	for i, e := range candidates {
		calls[i] = b.waits(t, ctx, e, strconv.Itoa(i), i+1)
	}
	rev := int64(0)
	for i, e := range candidates {
		require.NoError(t, calls[i].Wait(t))
		b.leads(t, e, strconv.Itoa(i))
		require.Greater(t, e.Rev(), rev, "the revision rises with every change of the leader")
		rev = e.Rev()
		for j, call := range calls[i+1:] {
			require.True(t, call.Running(), "candidate %d while %d leads", i+1+j, i)
		}
		require.NoError(t, e.Resign(ctx))
	}
}

func TestElectionCampaignThatLeavesTheMiddleKeepsTheOrder(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	leader := b.rival(t)
	b.wins(t, leader, "leader")
	middle, cancel := context.WithCancel(ctx)
	call := b.waits(t, middle, b.rival(t), "middle", 2)
	last := b.waits(t, ctx, b.election, "last", 3)
	cancel()
	require.Equal(t, context.Canceled, call.Wait(t))
	b.waitKeys(t, 2)
	b.leads(t, leader, "leader")
	require.True(t, last.Running())
	require.NoError(t, leader.Resign(ctx))
	require.NoError(t, last.Wait(t))
	b.leads(t, b.election, "last")
}

func TestElectionCampaignLedAtTheRevisionOfItsHeader(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	leader := b.rival(t)
	b.wins(t, leader, "leader")
	call := b.waits(t, ctx, b.election, "next", 2)
	require.NoError(t, leader.Resign(ctx))
	require.NoError(t, call.Wait(t))
	rev := b.election.Header().Revision
	require.GreaterOrEqual(t, rev, leader.Header().Revision, "Resign's")
	require.Equal(t, b.election.Key(), string(b.head(t, rev).Key))
}

func TestElectionCampaignRetriesAfterTransientErrors(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.faults.Refuse(fault.Txn, 2, codes.Unavailable, "etcdserver: leader changed")
	b.faults.LoseAnswer(fault.Txn, 3, nil)
	b.wins(t, b.election, "v")
	b.leads(t, b.election, "v")
	require.NoError(t, b.election.Proclaim(ctx, "w"))
}

func TestElectionCampaignAgainByALeaderChangesTheValueAlone(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "old")
	rev, header := b.election.Rev(), b.election.Header()
	call := b.waits(t, ctx, b.rival(t), "rival", 2)
	b.wins(t, b.election, "new")
	b.leads(t, b.election, "new")
	require.Equal(t, rev, b.election.Rev())
	require.Equal(t, int64(b.session.Lease()), b.head(t, 0).Lease, "the lease is kept")
	require.Greater(t, b.election.Header().Revision, header.Revision)
	require.Equal(t, "new", string(b.head(t, b.election.Header().Revision).Value))
	require.True(t, call.Running())
	require.NoError(t, b.election.Resign(ctx))
	require.NoError(t, call.Wait(t))
}

func TestElectionCampaignAgainByOneThatWaitsChangesTheValueAlone(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	leader := b.rival(t)
	b.wins(t, leader, "leader")
	first := b.waits(t, ctx, b.election, "old", 2)
	b.waits(t, ctx, b.rival(t), "behind", 3)
	again, twin := b.waitKeys(t, 3)[1].CreateRevision, b.handle()
	second := etcdtest.Go(func() error { return twin.Campaign(ctx, "new") })
	etcdtest.Eventually(t, func() bool { return string(b.waitKeys(t, 3)[1].Value) == "new" }, "the value")
	require.Equal(t, again, b.waitKeys(t, 3)[1].CreateRevision)
	require.NoError(t, leader.Resign(ctx))
	require.NoError(t, first.Wait(t))
	require.NoError(t, second.Wait(t))
	b.leads(t, twin, "new")
	require.Equal(t, b.election.Key(), twin.Key())
}

func TestElectionCampaignAgainWithTheSameValueWritesNothing(t *testing.T) {
	t.Parallel()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "same")
	b.wins(t, b.election, "same")
	require.EqualValues(t, 1, b.head(t, 0).Version)
}

func TestElectionCampaignAgainThatFailsEndsNoLeadership(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "old")
	require.Equal(t, context.Canceled, b.election.Campaign(cancelled(), "new"))
	b.leads(t, b.election, "old")

	gate := b.faults.HoldAnswer(fault.Txn, 2)
	under, cancel := context.WithCancel(ctx)
	call := etcdtest.Go(func() error { return b.election.Campaign(under, "new") })
	ended(t, gate.Reached(), "the call that gives the key its value is answered")
	cancel()
	require.Equal(t, context.Canceled, call.Wait(t))
	b.leads(t, b.election, "new") // it was carried out
	require.NoError(t, b.election.Proclaim(ctx, "newer"))
	b.leads(t, b.election, "newer")
}

func TestElectionCampaignAgainThatFailsEndsNoResumedLeadership(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "old")
	s := session(t, b.outside, concurrency.WithLease(b.session.Lease()))
	e := concurrency.ResumeElection(s, b.name, b.election.Key(), b.election.Rev())
	require.Equal(t, context.Canceled, e.Campaign(cancelled(), "new"))
	require.NoError(t, e.Proclaim(ctx, "newer"))
	b.leads(t, e, "newer")
}

func TestElectionCampaignAgainAfterAFailedResignDrawsANewTicket(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "old")
	rev := b.election.Rev()
	b.faults.Hold(fault.Txn, 1) // the deletion is never sent
	under, cancel := context.WithCancel(ctx)
	call := etcdtest.Go(func() error { return b.election.Resign(under) })
	etcdtest.Eventually(t, func() bool { return b.faults.Count(fault.Txn) == 2 }, "Resign has begun")
	cancel()
	require.Equal(t, context.Canceled, call.Wait(t))
	b.wins(t, b.election, "new")
	require.Greater(t, b.election.Rev(), rev)
	b.leads(t, b.election, "new")
}

// A write of Campaign's that comes late finds that somebody has written since.
func TestElectionCampaignAgainComesLate(t *testing.T) {
	t.Parallel()
	b := &ballot{name: prefix(t), client: client(t), outside: client(t)}
	kv := &late{KV: b.client.KV, err: rpctypes.ErrLeaderChanged}
	b.client.KV = kv
	b.faults = counted(t, b.client)
	b.session = session(t, b.client)
	b.election = b.handle()
	b.wins(t, b.election, "first")
	b.faults.After(fault.Txn, 1, func(error) {
		kv.mu.Lock()
		defer kv.mu.Unlock()
		kv.next = true // of the call that gives the key its value
	})
	b.wins(t, b.election, "second")
	require.True(t, kv.sent())
	require.NoError(t, b.election.Proclaim(t.Context(), "third"))
	kv.land(t)
	b.leads(t, b.election, "third")
}

// candidacy is a ballot whose election waits behind a leader.
func candidacy(t *testing.T, ctx context.Context) (b *ballot, leader *concurrency.Election, call *etcdtest.Call) {
	t.Helper()
	b = newBallot(t, server(t))
	leader = b.rival(t)
	b.wins(t, leader, "leader")
	return b, leader, b.waits(t, ctx, b.election, "waits", 2)
}

func TestElectionCampaignFailsWithItsContextAndWithdraws(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	under, cancel := context.WithCancel(ctx)
	b, _, call := candidacy(t, under)
	require.Empty(t, b.election.Key(), "nothing is led while it waits")
	require.Zero(t, b.election.Rev())
	require.Nil(t, b.election.Header())
	cancel()
	require.Equal(t, context.Canceled, call.Wait(t))
	b.waitKeys(t, 1)
	require.Empty(t, b.election.Key())
	require.NoError(t, b.election.Resign(ctx))
}

func TestElectionCampaignFailsWhenItsKeyIsDeleted(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b, leader, call := candidacy(t, ctx)
	b.delete(t, string(b.waitKeys(t, 2)[1].Key))
	require.Equal(t, concurrency.ErrSessionExpired, call.Wait(t))
	b.leads(t, leader, "leader")
}

func TestElectionCampaignFailsWhenItsLeaseIsRevoked(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b, leader, call := candidacy(t, ctx)
	revoke(t, b.outside, b.session)
	require.Equal(t, concurrency.ErrSessionExpired, call.Wait(t))
	third := b.rival(t)
	next := b.waits(t, ctx, third, "third", 2)
	require.NoError(t, leader.Resign(ctx))
	require.NoError(t, next.Wait(t))
	b.leads(t, third, "third")
	require.Empty(t, b.election.Key())
}

func TestElectionCampaignFailsWhenItsLeaseWasGoneBefore(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	require.NoError(t, b.session.Close())
	require.Equal(t, rpctypes.ErrLeaseNotFound, b.election.Campaign(ctx, "v"))

	unaware := session(t, b.outside)
	revoke(t, b.outside, unaware)
	e := concurrency.NewElection(unaware, b.name)
	require.Equal(t, rpctypes.ErrLeaseNotFound, e.Campaign(ctx, "v"))
	b.waitKeys(t, 0)
}

func TestElectionCampaignFailsWithAPermanentErrorAndWithdraws(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, etcdtest.New(t)) // without other writes, which cause additional reads
	leader := b.rival(t)
	b.wins(t, leader, "leader")
	gate := b.faults.BreakWatch(1, nil)
	call := b.waits(t, ctx, b.election, "waits", 2)
	ended(t, gate.Reached(), "the watch")
	b.faults.Refuse(fault.Get, 1, codes.PermissionDenied, "etcdserver: permission denied")
	gate.Open()
	require.Equal(t, rpctypes.ErrPermissionDenied, call.Wait(t))
	require.NoError(t, leader.Resign(ctx))
	b.waitKeys(t, 0)
	require.Empty(t, b.election.Key())
}

func TestElectionCampaignFailsWithoutAnAnswerAndWithdraws(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	gate := b.faults.HoldAnswer(fault.Txn, 1)
	under, cancel := context.WithCancel(ctx)
	call := etcdtest.Go(func() error { return b.election.Campaign(under, "v") })
	ended(t, gate.Reached(), "the key is put")
	b.waitKeys(t, 1)
	cancel()
	require.Equal(t, context.Canceled, call.Wait(t))
	b.waitKeys(t, 0)
}

func TestElectionCampaignOfALeaderWhoseKeyWasDeletedDrawsANewTicket(t *testing.T) {
	t.Parallel()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "v")
	rev := b.election.Rev()
	b.delete(t, b.election.Key())
	b.wins(t, b.election, "v")
	require.Greater(t, b.election.Rev(), rev)
}

func TestElectionCampaignFailsIfALeaderWaitsAgainAndLosesItsKey(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "v")
	rival := b.rival(t)
	rivals := b.waits(t, ctx, rival, "rival", 2)
	b.delete(t, b.election.Key())
	call := b.waits(t, ctx, b.election, "again", 2)
	b.delete(t, string(b.waitKeys(t, 2)[1].Key))
	require.Equal(t, concurrency.ErrSessionExpired, call.Wait(t))
	require.Empty(t, b.election.Key())
	require.NoError(t, rivals.Wait(t))
	b.leads(t, rival, "rival")
}

// The figures are exact, on a server on which nothing else happens.
func TestElectionCosts(t *testing.T) {
	t.Parallel()
	ctx, b := t.Context(), newBallot(t, etcdtest.New(t))
	costs := func(what string, calls int, call func() error) {
		t.Helper()
		b.faults.Reset()
		require.NoError(t, call(), what)
		require.Equal(t, calls, b.faults.KV(), "%s made %v", what, b.faults)
	}
	costs("Campaign without a rival", 1, func() error { return b.election.Campaign(ctx, "v") })
	require.Zero(t, b.faults.Count(fault.Watch))
	costs("Campaign of a leader with the same value", 1, func() error { return b.election.Campaign(ctx, "v") })
	costs("Campaign of a leader with another value", 2, func() error { return b.election.Campaign(ctx, "w") })
	costs("Proclaim", 1, func() error { return b.election.Proclaim(ctx, "x") })
	costs("Leader", 1, func() error { _, err := b.election.Leader(ctx); return err })
	costs("Resign", 1, func() error { return b.election.Resign(ctx) })
	costs("Resign of nothing", 0, func() error { return b.election.Resign(ctx) })

	leader := b.rival(t)
	b.wins(t, leader, "leader")
	costs("Campaign that waited for one leader", 1, func() error {
		begun := watchBegins(b.faults, 1)
		call := b.waits(t, ctx, b.election, "v", 2)
		ended(t, begun, "the watch")
		require.NoError(t, leader.Resign(ctx))
		return call.Wait(t)
	})
}

func TestElectionProclaimGivesTheLeadersKeyANewValue(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "old")
	require.NoError(t, b.election.Proclaim(ctx, "new"))
	b.leads(t, b.election, "new")
	require.Equal(t, int64(b.session.Lease()), b.head(t, 0).Lease)
}

func TestElectionProclaimFailsBeforeAnyCampaign(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.faults.Reset()
	require.Equal(t, concurrency.ErrElectionNotLeader, b.election.Proclaim(ctx, "v"))
	require.Zero(t, b.faults.KV())
}

func TestElectionProclaimFailsWhileTheCandidateWaits(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.rival(t), "leader")
	b.waits(t, ctx, b.election, "waits", 2)
	require.Equal(t, concurrency.ErrElectionNotLeader, b.election.Proclaim(ctx, "new"))
	require.Equal(t, "waits", string(b.waitKeys(t, 2)[1].Value))
}

func TestElectionProclaimFailsEveryTimeAfterTheLossOfTheKey(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "v")
	b.delete(t, b.election.Key())
	for range 3 {
		require.Equal(t, concurrency.ErrElectionNotLeader, b.election.Proclaim(ctx, "new"))
	}
	require.Empty(t, b.election.Key())
	b.waitKeys(t, 0)
}

func TestElectionProclaimFailsAfterTheLossOfTheLease(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "v")
	revoke(t, b.outside, b.session)
	require.Equal(t, concurrency.ErrElectionNotLeader, b.election.Proclaim(ctx, "new"))
	require.Equal(t, concurrency.ErrElectionNotLeader, b.election.Proclaim(ctx, "new"))
}

func TestElectionProclaimFailsWhenAnotherLifeOfTheKeyLeads(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "v")
	b.delete(t, b.election.Key())
	twin := b.handle()
	b.wins(t, twin, "twin")
	require.Equal(t, concurrency.ErrElectionNotLeader, b.election.Proclaim(ctx, "new"))
	b.leads(t, twin, "twin")
}

func TestElectionProclaimWithAnEndedContextEndsNoLeadership(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "v")
	require.Equal(t, context.Canceled, b.election.Proclaim(cancelled(), "new"))
	expired, cancel := context.WithDeadline(ctx, time.Unix(0, 0))
	defer cancel()
	require.Equal(t, context.DeadlineExceeded, b.election.Proclaim(expired, "new"))
	b.leads(t, b.election, "v")
}

func TestElectionProclaimIsNotRepeated(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "v")
	b.faults.Reset()
	b.faults.LoseAnswer(fault.Txn, 1, nil)
	require.Equal(t, fault.ErrLostAnswer, b.election.Proclaim(ctx, "new"))
	require.Equal(t, 1, b.faults.KV())
	b.leads(t, b.election, "new")
	b.faults.Refuse(fault.Txn, 1, codes.Unavailable, "etcdserver: no leader")
	require.Equal(t, rpctypes.ErrNoLeader, b.election.Proclaim(ctx, "newer"))
	b.leads(t, b.election, "new")
	require.NoError(t, b.election.Proclaim(ctx, "newer"))
}

func TestElectionResignLetsTheNextCandidateLead(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "v")
	next := b.rival(t)
	call := b.waits(t, ctx, next, "next", 2)
	require.True(t, call.Running())
	require.NoError(t, b.election.Resign(ctx))
	require.NoError(t, call.Wait(t))
	b.leads(t, next, "next")
	require.Empty(t, b.election.Key())
	require.Zero(t, b.election.Rev())
	require.Equal(t, concurrency.ErrElectionNotLeader, b.election.Proclaim(ctx, "v"))
}

func TestElectionResignOfAHandleThatDoesNotLead(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "v")
	require.NoError(t, b.handle().Resign(ctx))
	require.NoError(t, b.rival(t).Resign(ctx))
	b.leads(t, b.election, "v")
}

func TestElectionResignAfterTheLossDeletesNothing(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "v")
	b.delete(t, b.election.Key())
	twin := b.handle()
	b.wins(t, twin, "twin")
	require.NoError(t, b.election.Resign(ctx))
	require.Empty(t, b.election.Key())
	b.leads(t, twin, "twin")
}

func TestElectionResignAfterTheSessionIsClosed(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "v")
	header := b.election.Header()
	require.NoError(t, b.session.Close())
	require.NoError(t, b.election.Resign(ctx))
	require.Equal(t, header, b.election.Header(), "no answer ended the leadership")
}

func TestElectionResignRepeatsOverTransientFaults(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "v")
	b.faults.Reset()
	b.faults.Refuse(fault.Txn, 2, codes.Unavailable, "etcdserver: leader changed")
	b.faults.LoseAnswer(fault.Txn, 3, nil)
	require.NoError(t, b.election.Resign(ctx))
	require.Equal(t, 4, b.faults.KV())
	b.waitKeys(t, 0)
}

func TestElectionResignThatWasGivenUpCanBeRepeated(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "v")
	require.Equal(t, context.Canceled, b.election.Resign(cancelled()))
	b.waitKeys(t, 0) // the deletion went on
	require.NoError(t, b.election.Resign(ctx))

	b.wins(t, b.election, "v")
	gate := b.faults.HoldAnswer(fault.Txn, 1)
	under, cancel := context.WithCancel(ctx)
	call := etcdtest.Go(func() error { return b.election.Resign(under) })
	ended(t, gate.Reached(), "the deletion is answered")
	cancel()
	require.Equal(t, context.Canceled, call.Wait(t))
	b.waitKeys(t, 0)
	require.NoError(t, b.election.Resign(ctx))
	require.Empty(t, b.election.Key())
}

func TestElectionResignThatWasRefusedCanBeRepeated(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "v")
	b.faults.Refuse(fault.Txn, 1, codes.PermissionDenied, "etcdserver: permission denied")
	b.faults.Hold(fault.Txn, 2) // that of the clean-up
	key, rev := b.election.Key(), b.election.Rev()
	require.Equal(t, rpctypes.ErrPermissionDenied, b.election.Resign(ctx))
	kv := b.head(t, 0)
	require.Equal(t, key, string(kv.Key))
	require.Equal(t, rev, kv.CreateRevision)
	require.Empty(t, b.election.Key(), "a handle that has begun to resign does not lead")
	require.NoError(t, b.election.Resign(ctx))
	b.waitKeys(t, 0)
}

func TestElectionLeader(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	t.Run("the leader's key and value, not a candidate's", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		leader := b.rival(t)
		b.wins(t, leader, "leader")
		b.waits(t, ctx, b.election, "waits", 2)
		resp, err := b.election.Leader(ctx)
		require.NoError(t, err)
		require.Len(t, resp.Kvs, 1)
		require.Equal(t, leader.Key(), string(resp.Kvs[0].Key))
		require.Equal(t, "leader", string(resp.Kvs[0].Value))
	})
	t.Run("ErrElectionNoLeader without a leader", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		resp, err := b.election.Leader(ctx)
		require.Equal(t, concurrency.ErrElectionNoLeader, err)
		require.Nil(t, resp)
	})
	t.Run("other errors are ctx's and etcd's", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		_, err := b.election.Leader(cancelled())
		require.Equal(t, context.Canceled, err)
		b.faults.Refuse(fault.Get, 1, codes.PermissionDenied, "etcdserver: permission denied")
		_, err = b.election.Leader(ctx)
		require.Equal(t, rpctypes.ErrPermissionDenied, err)
	})
}

// The leader has proclaimed since the candidate came: its key is the one modified last.
func TestLeaderIsTheOldestTicket(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "leader")
	rival := b.rival(t)
	call := b.waits(t, ctx, rival, "rival", 2)
	require.NoError(t, b.election.Proclaim(ctx, "proclaimed"))

	resp, err := rival.Leader(ctx)
	require.NoError(t, err)
	require.Equal(t, b.election.Key(), string(resp.Kvs[0].Key))
	for leader, err := range rival.Leaders(ctx) {
		require.NoError(t, err)
		require.Equal(t, b.election.Key(), leader.Key)
		break
	}
	b.faults.Reset()
	again := etcdtest.Go(func() error { return b.election.Campaign(ctx, "again") })
	require.NoError(t, again.Wait(t))
	require.Equal(t, 2, b.faults.KV(), "the join shows that the ticket is the head, and the value is written")
	require.True(t, call.Running())
	require.NoError(t, b.election.Resign(ctx))
	require.NoError(t, call.Wait(t))
}

func TestElectionHeader(t *testing.T) {
	t.Parallel()
	ctx, b := t.Context(), newBallot(t, server(t))
	require.Nil(t, b.election.Header())
	rev := int64(0)
	advances := func(what string, err error) {
		t.Helper()
		require.NoError(t, err, what)
		require.Greater(t, b.election.Header().Revision, rev, what)
		rev = b.election.Header().Revision
	}
	advances("Campaign", b.election.Campaign(ctx, "a"))
	require.Equal(t, b.election.Rev(), rev)
	advances("Campaign again", b.election.Campaign(ctx, "b"))
	advances("Proclaim", b.election.Proclaim(ctx, "c"))
	require.Equal(t, b.head(t, 0).ModRevision, rev)
	_, err := b.election.Leader(ctx)
	require.NoError(t, err)
	require.Equal(t, rev, b.election.Header().Revision, "Leader is not an answer to this handle's leadership")
	advances("Resign", b.election.Resign(ctx))
	require.NoError(t, b.election.Resign(ctx))
	require.Equal(t, rev, b.election.Header().Revision)
}

func TestResumeElection(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	t.Run("leads already, and makes no call", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		b.wins(t, b.election, "v")
		b.faults.Reset()
		e := concurrency.ResumeElection(b.session, b.name, b.election.Key(), b.election.Rev())
		require.Equal(t, "no calls", b.faults.String())
		require.Equal(t, b.election.Key(), e.Key())
		require.Equal(t, b.election.Rev(), e.Rev())
		require.Nil(t, e.Header())
		require.NoError(t, e.Proclaim(ctx, "w"))
		b.leads(t, b.election, "w")
		require.NoError(t, e.Resign(ctx))
		b.waitKeys(t, 0)
	})
	t.Run("in a process that was restarted and kept its lease", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		b.wins(t, b.election, "v")
		call := b.waits(t, ctx, b.rival(t), "rival", 2)
		b.session.Orphan()
		s := session(t, b.outside, concurrency.WithLease(b.session.Lease()))
		e := concurrency.ResumeElection(s, b.name, b.election.Key(), b.election.Rev())
		b.wins(t, e, "w")
		b.leads(t, e, "w")
		require.Equal(t, b.election.Rev(), e.Rev())
		require.True(t, call.Running())
		require.NoError(t, e.Resign(ctx))
		require.NoError(t, call.Wait(t))
	})
	t.Run("with a dead ticket, which the next Proclaim shows", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		b.wins(t, b.election, "v")
		key, rev := b.election.Key(), b.election.Rev()
		require.NoError(t, b.election.Resign(ctx))
		b.wins(t, b.election, "v") // another life of the same key
		e := concurrency.ResumeElection(b.session, b.name, key, rev)
		require.Equal(t, concurrency.ErrElectionNotLeader, e.Proclaim(ctx, "w"))
		require.Empty(t, e.Key())
		require.NoError(t, concurrency.ResumeElection(b.session, b.name, key, rev).Resign(ctx))
		b.leads(t, b.election, "v")
	})
	t.Run("without a key or a revision does not lead", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		b.wins(t, b.election, "v")
		for _, e := range []*concurrency.Election{
			concurrency.ResumeElection(b.session, b.name, "", b.election.Rev()),
			concurrency.ResumeElection(b.session, b.name, b.election.Key(), 0),
			concurrency.ResumeElection(b.session, b.name, "", 0),
		} {
			require.Empty(t, e.Key())
			require.Zero(t, e.Rev())
			require.Equal(t, concurrency.ErrElectionNotLeader, e.Proclaim(ctx, "w"))
			require.NoError(t, e.Resign(ctx))
			b.leads(t, b.election, "v")
		}
	})
}

// Whatever is resumed, with either form of the name, is the election of that name
// and never the one whose name begins with it.
func TestResumeElectionName(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	for _, form := range []string{"", "/"} {
		for _, key := range []string{"the leader's key", "no key"} {
			t.Run(fmt.Sprintf("the name with %q added and %s", form, key), func(t *testing.T) {
				t.Parallel()
				b := newBallot(t, server(t))
				other := concurrency.NewElection(b.session, b.name+"-2")
				b.wins(t, other, "other")
				b.wins(t, b.election, "v")
				leaderKey, leaderRev := b.election.Key(), b.election.Rev()
				if key == "no key" {
					leaderKey, leaderRev = "", 0
				}
				e := concurrency.ResumeElection(b.session, b.name+form, leaderKey, leaderRev)
				resp, err := e.Leader(ctx)
				require.NoError(t, err)
				require.Equal(t, b.election.Key(), string(resp.Kvs[0].Key))
				b.wins(t, e, "w")
				require.Equal(t, b.election.Key(), e.Key())
				b.leads(t, b.election, "w")
				require.NoError(t, e.Resign(ctx))
				_, err = e.Leader(ctx)
				require.Equal(t, concurrency.ErrElectionNoLeader, err)
			})
		}
	}
}

func TestResumeElectionBelievesTheKey(t *testing.T) {
	t.Parallel()
	ctx, c, name := t.Context(), client(t), prefix(t)
	// An older election, among whose keys those of name + "/" would seem to be.
	outer := concurrency.NewElection(session(t, c), name)
	require.NoError(t, outer.Campaign(ctx, "outer"))
	s := session(t, c)
	inner := concurrency.NewElection(s, name+"/")
	require.NoError(t, inner.Campaign(ctx, "inner"))
	again := concurrency.ResumeElection(s, name+"/", inner.Key(), inner.Rev())
	resp, err := again.Leader(ctx)
	require.NoError(t, err)
	require.Equal(t, inner.Key(), string(resp.Kvs[0].Key))
}

// A process that took its leadership over knows of it from ResumeElection alone.
func TestResumedLeaderStaysLeaderWhenItsCampaignFails(t *testing.T) {
	t.Parallel()
	ctx, name := t.Context(), prefix(t)
	before := session(t, client(t))
	e := concurrency.NewElection(before, name)
	require.NoError(t, e.Campaign(ctx, "v"))
	before.Orphan()

	c := client(t)
	faults := counted(t, c)
	s := session(t, c, concurrency.WithLease(before.Lease()))
	again := concurrency.ResumeElection(s, name, e.Key(), e.Rev())
	lost := errors.New("lost for good")
	faults.LoseAnswer(fault.Txn, 1, lost)
	require.ErrorIs(t, again.Campaign(ctx, "w"), lost)
	// What may have been left behind is looked for, and found to be in use.
	etcdtest.Eventually(t, func() bool { return faults.Count(fault.Get) >= 3 }, "three looks")
	require.NoError(t, again.Proclaim(ctx, "x"))
}

// The deletion of the earlier ticket is answered when the handle leads by a newer one.
func TestALateAnswerToResignIsNotOfTheNewTerm(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		outside, _ := b.Client("outside")
		ctx, f := t.Context(), counted(t, c)
		e := concurrency.NewElection(session(t, c), "team")
		rival := concurrency.NewElection(session(t, outside), "team")
		require.NoError(t, e.Campaign(ctx, "one"))
		gate := f.Hold(fault.Txn, 1)
		resign := etcdtest.Go(func() error { return e.Resign(ctx) })
		<-gate.Reached()
		require.NoError(t, e.Campaign(ctx, "two"))
		_, err := outside.Delete(ctx, e.Key()) // by another client
		require.NoError(t, err)
		gate.Open()
		require.NoError(t, resign.Wait(t))
		term := e.Ctx() // watches from the revision of the campaign on
		require.NoError(t, rival.Campaign(ctx, "rival"))
		b.Sleep(time.Second)
		require.ErrorIs(t, context.Cause(term), concurrency.ErrKeyDeleted)
		require.NoError(t, e.Resign(ctx))
		require.NoError(t, rival.Resign(ctx))
	})
}

// observe is what e observes until the test ends.
func observe(tb testing.TB, e *concurrency.Election) <-chan *clientv3.GetResponse {
	tb.Helper()
	observed := e.Observe(tb.Context()) // which ends before the clean-ups
	tb.Cleanup(func() { closes(tb, observed) })
	return observed
}

// closes waits until the channel is closed, whatever is still in it.
func closes(tb testing.TB, observed <-chan *clientv3.GetResponse) {
	tb.Helper()
	timeout := time.After(30 * time.Second)
	for {
		select {
		case _, ok := <-observed:
			if !ok {
				return
			}
		case <-timeout:
			require.FailNow(tb, "the channel was not closed within 30 s")
		}
	}
}

// next is the next response, which holds one key.
func next(tb testing.TB, observed <-chan *clientv3.GetResponse) (kv *mvccpb.KeyValue, rev int64) {
	tb.Helper()
	select {
	case resp, ok := <-observed:
		require.True(tb, ok, "the channel is closed")
		require.Len(tb, resp.Kvs, 1)
		require.EqualValues(tb, 1, resp.Count)
		return resp.Kvs[0], resp.Header.Revision
	case <-time.After(30 * time.Second):
		require.FailNow(tb, "nothing observed within 30 s")
		return nil, 0
	}
}

// until reads up to the value and gives the values before it. Each response is
// checked: it has the leader and its value at the revision of its header.
func (b *ballot) until(tb testing.TB, observed <-chan *clientv3.GetResponse, value string) (before []string) {
	tb.Helper()
	last := int64(0)
	for {
		kv, rev := next(tb, observed)
		require.Greater(tb, rev, last, "in the order of revisions")
		head := b.head(tb, rev)
		require.Equal(tb, string(head.Key), string(kv.Key))
		require.Equal(tb, string(head.Value), string(kv.Value))
		require.Equal(tb, head.ModRevision, kv.ModRevision)
		if last = rev; string(kv.Value) == value {
			return before
		}
		before = append(before, string(kv.Value))
	}
}

func TestElectionObserveReportsThePresentLeaderAndThenEachChange(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "0")
	observed := observe(t, b.election)
	require.Empty(t, b.until(t, observed, "0"))
	for i := 1; i < 10; i++ {
		require.NoError(t, b.election.Proclaim(ctx, strconv.Itoa(i)))
		require.Empty(t, b.until(t, observed, strconv.Itoa(i)))
	}
	rival := b.rival(t)
	call := b.waits(t, ctx, rival, "rival", 2)
	require.NoError(t, b.election.Resign(ctx))
	require.NoError(t, call.Wait(t))
	require.Empty(t, b.until(t, observed, "rival"))
}

func TestElectionObserveWaitsForALeader(t *testing.T) {
	t.Parallel()
	b := newBallot(t, server(t))
	observed := observe(t, b.election)
	etcdtest.Eventually(t, func() bool { return b.faults.Count(fault.Watch) == 1 }, "it watches")
	b.wins(t, b.election, "first")
	require.Empty(t, b.until(t, observed, "first"))
	require.NoError(t, b.election.Resign(t.Context()))
	b.wins(t, b.election, "second") // the same key, another life
	require.Empty(t, b.until(t, observed, "second"), "vacancies are not reported")
}

func TestElectionObserveDeliversNoCandidates(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "leader")
	observed := observe(t, b.election)
	require.Empty(t, b.until(t, observed, "leader"))
	s := session(t, b.outside)
	call := b.waits(t, ctx, concurrency.NewElection(s, b.name), "candidate", 2)
	again := etcdtest.Go(func() error {
		return concurrency.NewElection(s, b.name).Campaign(ctx, "candidate again")
	})
	etcdtest.Eventually(t, func() bool {
		return string(b.waitKeys(t, 2)[1].Value) == "candidate again"
	}, "a candidate's new value")
	require.NoError(t, b.election.Proclaim(ctx, "still leader"))
	require.Empty(t, b.until(t, observed, "still leader"))
	require.NoError(t, b.election.Resign(ctx))
	require.NoError(t, call.Wait(t))
	require.NoError(t, again.Wait(t))
	require.Empty(t, b.until(t, observed, "candidate again"))
}

func TestElectionObserveReportsTheNextLeaderAfterADeletionByHand(t *testing.T) {
	t.Parallel()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "leader")
	observed := observe(t, b.election)
	require.Empty(t, b.until(t, observed, "leader"))
	rival := b.rival(t)
	call := b.waits(t, t.Context(), rival, "rival", 2)
	b.delete(t, b.election.Key())
	require.Empty(t, b.until(t, observed, "rival"))
	require.NoError(t, call.Wait(t))
}

func TestElectionObserveReportsALeaderWhoseKeyWasDeletedAndPutAgain(t *testing.T) {
	t.Parallel()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "leader")
	observed := observe(t, b.election)
	require.Empty(t, b.until(t, observed, "leader"))
	b.delete(t, b.election.Key())
	b.wins(t, b.handle(), "again")
	require.Empty(t, b.until(t, observed, "again"))
}

func TestElectionObserveOfASlowReaderMissesSomeNeverTheLatest(t *testing.T) {
	t.Parallel()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "leader")
	slow, quick := observe(t, b.election), observe(t, b.election)
	require.Empty(t, b.until(t, slow, "leader"))
	const changes = 50
	for i := range changes {
		require.NoError(t, b.election.Proclaim(t.Context(), strconv.Itoa(i)))
	}
	last := strconv.Itoa(changes - 1)
	b.until(t, quick, last) // so that the changes have arrived
	require.Less(t, len(b.until(t, slow, last)), changes/2)
}

func TestElectionObserveFaults(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	t.Run("a cut, behind which the leader changes and all is compacted", func(t *testing.T) {
		t.Parallel()
		cluster := etcdtest.New(t) // compaction is everybody's
		b := newBallot(t, cluster)
		p, c := proxied(t, cluster)
		b.wins(t, b.election, "leader")
		observed := observe(t, concurrency.NewElection(session(t, c), b.name))
		require.Empty(t, b.until(t, observed, "leader"))
		p.Refuse()
		p.Cut()
		rival := b.rival(t)
		call := b.waits(t, ctx, rival, "rival", 2)
		require.NoError(t, b.election.Resign(ctx))
		require.NoError(t, call.Wait(t))
		for i := range 20 {
			require.NoError(t, rival.Proclaim(ctx, strconv.Itoa(i)))
		}
		_, err := b.outside.Compact(ctx, rival.Header().Revision)
		require.NoError(t, err)
		p.Accept()
		require.Empty(t, b.until(t, observed, "19"))
		require.NoError(t, rival.Proclaim(ctx, "goes on"))
		require.Empty(t, b.until(t, observed, "goes on"))
	})
	t.Run("watches that break, and looks that are refused", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		b.wins(t, b.election, "leader")
		b.faults.BrokenWatch(1, rpctypes.ErrCompacted)
		b.faults.BrokenWatch(2, rpctypes.ErrNoLeader)
		b.faults.BrokenWatch(3, nil)
		b.faults.Refuse(fault.Txn, 2, codes.Unavailable, "etcdserver: leader changed")
		gate := b.faults.BreakWatch(4, rpctypes.ErrCompacted)
		observed := observe(t, b.election)
		require.Empty(t, b.until(t, observed, "leader"))
		ended(t, gate.Reached(), "the fourth watch")
		gate.Open()
		etcdtest.Eventually(t, func() bool { return b.faults.Count(fault.Watch) == 5 }, "a fifth watch")
		require.NoError(t, b.election.Proclaim(ctx, "goes on"))
		require.Empty(t, b.until(t, observed, "goes on"), "nothing is delivered twice")
	})
	t.Run("a change between a look and its watch", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		b.wins(t, b.election, "leader")
		gate := b.faults.Hold(fault.Watch, 1)
		observed := observe(t, b.election)
		require.Empty(t, b.until(t, observed, "leader"))
		ended(t, gate.Reached(), "the watch is about to begin")
		require.NoError(t, b.election.Proclaim(ctx, "in the gap"))
		gate.Open()
		require.Empty(t, b.until(t, observed, "in the gap"))
	})
	t.Run("a leader that comes between a look and its watch", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		gate := b.faults.Hold(fault.Watch, 1)
		observed := observe(t, b.election)
		ended(t, gate.Reached(), "the watch is about to begin")
		b.wins(t, b.election, "in the gap")
		gate.Open()
		require.Empty(t, b.until(t, observed, "in the gap"))
	})
}

func TestElectionObserveCloses(t *testing.T) {
	t.Parallel()
	t.Run("when ctx ends, whether or not anybody reads or leads", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		closes(t, b.election.Observe(cancelled()))
		for _, lead := range []bool{false, true} {
			if lead {
				b.wins(t, b.election, "leader")
			}
			ctx, cancel := context.WithCancel(t.Context())
			watches := b.faults.Count(fault.Watch)
			observed := b.election.Observe(ctx)
			etcdtest.Eventually(t, func() bool { return b.faults.Count(fault.Watch) > watches }, "it watches")
			cancel()
			closes(t, observed)
		}
	})
	t.Run("when ctx ends while no server can be reached", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		b.wins(t, b.election, "leader")
		p, c := proxied(t, server(t))
		ctx, cancel := context.WithCancel(t.Context())
		observed := concurrency.NewElection(session(t, c), b.name).Observe(ctx)
		require.Empty(t, b.until(t, observed, "leader"))
		p.Stall()
		cancel()
		closes(t, observed)
		p.Resume()
	})
	t.Run("when the client is closed", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		b.wins(t, b.election, "leader")
		c := client(t)
		s, err := concurrency.NewSession(c)
		require.NoError(t, err)
		revokedAtEnd(t, b.outside, s.Lease())
		observed := concurrency.NewElection(s, b.name).Observe(t.Context())
		require.Empty(t, b.until(t, observed, "leader"))
		require.NoError(t, c.Close())
		closes(t, observed)
	})
	t.Run("when the user may not read the election", func(t *testing.T) {
		t.Parallel()
		c := guest(t, etcdtest.New(t), "allowed/")
		s := session(t, c)
		closes(t, concurrency.NewElection(s, "forbidden").Observe(t.Context()))
		ctx, cancel := context.WithCancel(t.Context())
		allowed := concurrency.NewElection(s, "allowed")
		require.NoError(t, allowed.Campaign(ctx, "leader"))
		observed := allowed.Observe(ctx)
		next(t, observed)
		cancel()
		closes(t, observed)
		require.Equal(t, rpctypes.ErrPermissionDenied,
			concurrency.NewElection(s, "forbidden").Campaign(t.Context(), "v"))
		_, err := concurrency.NewElection(s, "forbidden").Leader(t.Context())
		require.Equal(t, rpctypes.ErrPermissionDenied, err)
	})
}

func TestElectionOnWrappedClients(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	work := func(t *testing.T, c *clientv3.Client, seen string) {
		b := &ballot{name: prefix(t), client: c, outside: c, session: session(t, c)}
		b.election = b.handle()
		observed := observe(t, b.election)
		b.wins(t, b.election, "first")
		require.Empty(t, b.until(t, observed, "first"))
		rival := b.rival(t)
		call := b.waits(t, ctx, rival, "second", 2)
		b.wins(t, b.election, "still first")
		require.NoError(t, b.election.Proclaim(ctx, "and still"))
		require.Len(t, etcdtest.Keys(t, client(t), seen+b.name+"/"), 2)
		resumed := concurrency.ResumeElection(b.session, b.name, b.election.Key(), b.election.Rev())
		require.NoError(t, resumed.Resign(ctx))
		require.NoError(t, call.Wait(t))
		b.until(t, observed, "second")
		b.leads(t, rival, "second")
	}
	t.Run("in a namespace", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		c.KV = namespace.NewKV(c.KV, "space/")
		c.Lease = namespace.NewLease(c.Lease, "space/")
		c.Watcher = namespace.NewWatcher(c.Watcher, "space/")
		work(t, c, "space/")
	})
	t.Run("the server's own", func(t *testing.T) {
		t.Parallel()
		if !server(t).Embedded() { // only those can be spoken to without a connection
			return
		}
		work(t, server(t).InProcess(t), "")
	})
}

// early is a Watcher on a member that lags: its watches begin in the past and deliver one event at a time.
type early struct {
	clientv3.Watcher
	from  int64
	begun chan struct{} // closed when a watch has reported its creation
}

func (w *early) Watch(ctx context.Context, key string, opts ...clientv3.OpOption) clientv3.WatchChan {
	out := make(chan clientv3.WatchResponse)
	go func() {
		defer close(out)
		for resp := range w.Watcher.Watch(ctx, key, append(opts, clientv3.WithRev(w.from))...) {
			all := resp.Events
			for n := range max(len(all), 1) {
				if len(all) > 0 {
					resp.Events = all[n : n+1]
				}
				select {
				case out <- resp:
				case <-ctx.Done():
					return
				}
			}
			if resp.Created {
				close(w.begun)
			}
		}
	}()
	return out
}

// A read may include events that the watch delivers later. They are not reported. In a queue that is not known
// completely, a late deletion would remove the leader's key for good.
func TestObserveDoesNotGoBack(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	own := etcdtest.New(t) // without other writes, which cause additional reads
	b := newBallot(t, own)
	b.wins(t, b.election, "leader")
	watching := own.Client(t)
	begun := make(chan struct{})
	watching.Watcher = &early{watching.Watcher, b.election.Rev(), begun}
	b.delete(t, b.election.Key())
	b.wins(t, b.election, "again")
	for n := range 20 { // more than an observer knows
		_, err := b.outside.Put(ctx, fmt.Sprintf("%s/stranger %d", b.name, n), "behind")
		require.NoError(t, err)
	}
	for _, value := range []string{"1", "2", "3"} {
		require.NoError(t, b.election.Proclaim(ctx, value))
	}
	observed := observe(t, concurrency.NewElection(session(t, watching), b.name))
	require.Empty(t, b.until(t, observed, "3"))
	ended(t, begun, "the watch")
	seen := etcdtest.Go(func() error {
		if resp := <-observed; string(resp.Kvs[0].Value) != "4" {
			return fmt.Errorf("after 3 came %s", resp.Kvs[0].Value)
		}
		return nil
	})
	require.NoError(t, b.election.Proclaim(ctx, "4"))
	require.NoError(t, seen.Wait(t))
}

// Only the leader's value has to fit into an answer. After the cut the client's watch catches up with the
// values of all candidates.
func TestObserveWithLargeValues(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	value := func(n int) string { return strings.Repeat(strconv.Itoa(n), 300_000) }
	candidates := make([]*concurrency.Election, 8)
	calls := make([]*etcdtest.Call, len(candidates))
	for n := range candidates {
		candidates[n] = b.rival(t)
		calls[n] = b.waits(t, ctx, candidates[n], value(n), n+1)
	}
	p, err := fault.NewProxy(server(t).Endpoint(0))
	require.NoError(t, err)
	t.Cleanup(p.Close)
	cfg := etcdtest.ClientConfig(p.Endpoint())
	cfg.MaxCallRecvMsgSize = 2 << 20
	small, err := clientv3.New(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { small.Close() })
	f := counted(t, small)
	next, stop := iter.Pull2(concurrency.LeadersOf(ctx, small, b.name))
	t.Cleanup(stop)
	reports := func(e *concurrency.Election, value string) {
		t.Helper()
		for {
			leader, err, _ := next()
			require.NoError(t, err)
			if leader.Value == value {
				require.Equal(t, e.Key(), leader.Key)
				return
			}
		}
	}
	for n, e := range candidates[:3] {
		require.NoError(t, calls[n].Wait(t))
		reports(e, value(n))
		require.NoError(t, e.Resign(ctx))
	}
	require.NoError(t, calls[3].Wait(t))
	reports(candidates[3], value(3))
	p.Refuse()
	p.Cut()
	for n, e := range candidates[4:] {
		again := concurrency.NewElection(e.Session(), b.name)
		calls = append(calls, etcdtest.Go(func() error { return again.Campaign(ctx, value(n+5)) }))
	}
	etcdtest.Eventually(t, func() bool {
		for n, kv := range b.waitKeys(t, 5)[1:] {
			if string(kv.Value) != value(n+5) {
				return false
			}
		}
		return true
	}, "new values")
	for n := range 5 {
		require.NoError(t, candidates[3].Proclaim(ctx, value(n)))
	}
	p.Accept()
	reports(candidates[3], value(4))
	require.NoError(t, candidates[3].Resign(ctx))
	require.NoError(t, calls[4].Wait(t))
	reports(candidates[4], value(5))
	require.Equal(t, 1, f.Count(fault.Watch), "an answer that is too large would end all watches of the client")
	for _, e := range candidates[4:] {
		require.NoError(t, e.Session().Close())
	}
	for _, call := range calls {
		_ = call.Wait(t)
	}
}

// The next leader is reported as soon as the watch delivers the deletion of the previous one.
func TestObserveReportsTheNextLeaderWithoutACall(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(bubble *virtual.Bubble) {
		t, watching, _ := remote(bubble)
		leading, _ := bubble.Client("leading")
		outside, _ := bubble.Client("outside")
		ctx, b := t.Context(), newBallotOf(t, leading, outside)
		b.wins(t, b.election, "first")
		second := b.rival(t)
		call := b.waits(t, ctx, second, "second", 2)
		f := counted(t, watching)
		observed := observe(t, concurrency.NewElection(session(t, watching), b.name))
		require.Empty(t, b.until(t, observed, "first"))
		bubble.Sleep(time.Second)
		require.Equal(t, 1, f.Count(fault.Get), "the value of the next leader is read")
		require.Equal(t, 1, f.Count(fault.Watch))
		third := b.rival(t)
		last := b.waits(t, ctx, third, "third", 3)
		f.Hold(fault.Get, 1)
		f.Hold(fault.Txn, 1)
		require.NoError(t, b.election.Resign(ctx))
		require.NoError(t, call.Wait(t))
		require.Empty(t, b.until(t, observed, "second"))
		require.NoError(t, second.Resign(ctx))
		require.NoError(t, last.Wait(t))
		require.Empty(t, b.until(t, observed, "third"))
	})
}

// An observer reads the value of the next candidate ahead of time. When the answer arrives, the watch may have delivered
// a newer value.
func TestObserveKeepsTheNewerValue(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "first")
	second := b.rival(t)
	call := b.waits(t, ctx, second, "old", 2)
	watching := client(t)
	answer := counted(t, watching).HoldAnswer(fault.Get, 1)
	observed := observe(t, concurrency.NewElection(session(t, watching), b.name))
	ended(t, answer.Reached(), "the value of the next leader is read")
	again := etcdtest.Go(func() error { return concurrency.NewElection(second.Session(), b.name).Campaign(ctx, "new") })
	etcdtest.Eventually(t, func() bool { return string(b.waitKeys(t, 2)[1].Value) == "new" }, "the candidate has a new value")
	require.NoError(t, b.election.Resign(ctx))
	require.NoError(t, call.Wait(t))
	require.NoError(t, again.Wait(t))
	b.until(t, observed, "new")
	seen := etcdtest.Go(func() error {
		if resp := <-observed; string(resp.Kvs[0].Value) != "newest" {
			return fmt.Errorf("after the new value came %s", resp.Kvs[0].Value)
		}
		return nil
	})
	answer.Open()
	for n := range 8 { // each lets the observer compare the leader with the one that it has reported
		_, err := b.outside.Put(ctx, fmt.Sprintf("%s/other %d", b.name, n), "")
		require.NoError(t, err)
	}
	require.NoError(t, second.Proclaim(ctx, "newest"))
	require.NoError(t, seen.Wait(t))
}

// An observer reports a new leader without a call, and reads again when it knows no candidate of a
// long queue any more.
func TestObserveFollowsALongQueue(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	own := etcdtest.New(t) // without other writes, which cause additional reads
	b := newBallot(t, own)
	b.wins(t, b.election, "0")
	const candidates = 40 // more than an observer knows
	calls := make([]*etcdtest.Call, candidates)
	all := make([]*concurrency.Election, candidates)
	for n := range candidates {
		all[n] = concurrency.NewElection(session(t, b.outside), b.name)
		calls[n] = b.waits(t, ctx, all[n], strconv.Itoa(n+1), n+2)
	}
	watching := own.Client(t)
	f := counted(t, watching)
	observed := observe(t, concurrency.NewElection(session(t, watching), b.name))
	b.until(t, observed, "0")
	require.NoError(t, b.election.Resign(ctx))
	for n, e := range all {
		require.NoError(t, calls[n].Wait(t))
		require.Empty(t, b.until(t, observed, strconv.Itoa(n+1)))
		if n == 3 {
			b.waits(t, ctx, b.election, "late", candidates-n+1)
		}
		require.NoError(t, e.Resign(ctx))
	}
	require.Empty(t, b.until(t, observed, "late"))
	require.LessOrEqual(t, f.Count(fault.Txn), candidates/5, "it reads 17 candidates at a time: %v", f)
	require.LessOrEqual(t, f.Count(fault.Get), candidates+2, "one for the value of each, and probes of the watch: %v", f)
}

// leaders steps through a loop over Leaders by hand.
type leaders struct {
	b    *ballot
	next func() (concurrency.Leader, error, bool)
	rev  int64 // of the last Leader
}

func (b *ballot) leaders(tb testing.TB, ctx context.Context, e *concurrency.Election) *leaders {
	tb.Helper()
	next, stop := iter.Pull2(e.Leaders(ctx))
	tb.Cleanup(stop)
	return &leaders{b: b, next: next}
}

// reports checks that the next leader is e with that value, or that there is none if e is nil.
func (l *leaders) reports(tb testing.TB, e *concurrency.Election, value string) {
	tb.Helper()
	got, err, ok := l.next()
	require.True(tb, ok)
	require.NoError(tb, err)
	if e == nil {
		require.Zero(tb, got)
		return
	}
	require.Equal(tb, e.Key(), got.Key)
	require.Equal(tb, e.Rev(), got.Rev)
	require.Equal(tb, value, got.Value)
	l.holds(tb, got)
}

// holds checks that the leader led at its revision, which is later than the last. That revision must not have
// been compacted.
func (l *leaders) holds(tb testing.TB, got concurrency.Leader) {
	tb.Helper()
	require.Greater(tb, got.Revision, l.rev)
	l.rev = got.Revision
	kv := l.b.head(tb, got.Revision)
	require.Equal(tb, concurrency.Leader{
		Key: string(kv.Key), Rev: kv.CreateRevision, Value: string(kv.Value), Revision: got.Revision,
	}, got)
}

// ends checks that the next is the last, with the error alone.
func (l *leaders) ends(tb testing.TB, want error) {
	tb.Helper()
	got, err, ok := l.next()
	require.True(tb, ok)
	require.Equal(tb, want, err)
	require.Zero(tb, got)
	_, _, ok = l.next()
	require.False(tb, ok, "there are no more")
}

func TestLeadersReportsThePresentLeaderAndThenEachChange(t *testing.T) {
	t.Parallel()
	b := newBallot(t, server(t))
	l := b.leaders(t, t.Context(), b.election)
	l.reports(t, nil, "")
	b.wins(t, b.election, "first")
	l.reports(t, b.election, "first")
	late := b.leaders(t, t.Context(), b.rival(t))
	late.reports(t, b.election, "first")
	require.NoError(t, b.election.Proclaim(t.Context(), "second"))
	l.reports(t, b.election, "second")
	late.reports(t, b.election, "second")
	rival := b.rival(t)
	call := b.waits(t, t.Context(), rival, "third", 2)
	require.NoError(t, b.election.Resign(t.Context()))
	require.NoError(t, call.Wait(t))
	l.reports(t, rival, "third")
	b.delete(t, rival.Key())
	l.reports(t, nil, "")
	b.wins(t, b.election, "fourth")
	l.reports(t, b.election, "fourth")
	revoke(t, b.outside, b.session)
	l.reports(t, nil, "")
}

func TestLeadersBeginsAfreshWithEveryLoop(t *testing.T) {
	t.Parallel()
	b := newBallot(t, server(t))
	changes := b.election.Leaders(t.Context())
	for _, value := range []string{"one", "two"} {
		b.wins(t, b.election, value)
		for leader, err := range changes {
			require.NoError(t, err)
			require.Equal(t, value, leader.Value)
			break
		}
	}
}

func TestLeadersOfASlowLoopMissesSomeNeverTheLatest(t *testing.T) {
	t.Parallel()
	b := newBallot(t, server(t))
	b.wins(t, b.election, "0")
	const changes = 50
	seen, last := 0, &leaders{b: b}
	for leader, err := range b.election.Leaders(t.Context()) {
		require.NoError(t, err)
		last.holds(t, leader)
		if seen == 0 {
			for i := range changes {
				require.NoError(t, b.election.Proclaim(t.Context(), strconv.Itoa(i+1)))
			}
		}
		if seen++; leader.Value == strconv.Itoa(changes) {
			break
		}
	}
	require.Less(t, seen, changes/2, "they were queued")
}

func TestLeadersOfASlowLoopWithVacancies(t *testing.T) {
	t.Parallel()
	b := newBallot(t, server(t))
	l := b.leaders(t, t.Context(), b.election)
	l.reports(t, nil, "")
	for range 5 {
		b.wins(t, b.election, "value")
		require.NoError(t, b.election.Resign(t.Context()))
	}
	b.wins(t, b.election, "last")
	for {
		got, err, ok := l.next()
		require.True(t, ok)
		require.NoError(t, err)
		if got.Value == "last" {
			break
		}
	}
}

func TestLeadersGoesOnThroughCutsAndCompactions(t *testing.T) {
	t.Parallel()
	own := etcdtest.New(t)
	b := newBallot(t, own)
	p, c := proxied(t, own)
	l := b.leaders(t, t.Context(), concurrency.NewElection(session(t, c), b.name))
	l.reports(t, nil, "")
	for range 2 {
		p.Refuse()
		p.Cut()
		b.wins(t, b.election, "cut")
		compacted(t, b.outside, b.name+"-noise", 20)
		p.Accept()
		l.reports(t, b.election, "cut")
		p.Cut()
		require.NoError(t, b.election.Proclaim(t.Context(), "again"))
		l.reports(t, b.election, "again")
		p.Refuse()
		p.Cut()
		require.NoError(t, b.election.Resign(t.Context()))
		compacted(t, b.outside, b.name+"-noise", 20)
		p.Accept()
		l.reports(t, nil, "")
	}
}

func TestLeadersEnd(t *testing.T) {
	t.Parallel()
	t.Run("with the context's error", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		b.leaders(t, cancelled(), b.election).ends(t, context.Canceled)
		ctx, cancel := context.WithCancel(t.Context())
		l := b.leaders(t, ctx, b.election)
		l.reports(t, nil, "")
		cancel()
		l.ends(t, context.Canceled)
	})
	t.Run("with that of a deadline", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		var last error
		for leader, err := range b.election.Leaders(ctx) {
			require.NoError(t, last, "the last alone has an error")
			require.Zero(t, leader)
			last = err
		}
		require.Equal(t, context.DeadlineExceeded, last)
	})
	t.Run("also if no server can be reached", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		p, c := proxied(t, server(t))
		s := session(t, c)
		t.Cleanup(p.Resume)
		ctx, cancel := context.WithCancel(t.Context())
		l := b.leaders(t, ctx, concurrency.NewElection(s, b.name))
		l.reports(t, nil, "")
		p.Stall()
		cancel()
		require.NoError(t, within(t, 3*time.Second, func() error { l.ends(t, context.Canceled); return nil }))
	})
	t.Run("with context.Canceled when the client is closed", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		revokedAtEnd(t, b.outside, b.session.Lease())
		l := b.leaders(t, t.Context(), b.election)
		l.reports(t, nil, "")
		b.client.Close()
		l.ends(t, context.Canceled)
	})
	t.Run("with a permanent error", func(t *testing.T) {
		t.Parallel()
		c := guest(t, authServer(t), "mine/")
		b := &ballot{name: "theirs", session: session(t, c)}
		b.leaders(t, t.Context(), b.handle()).ends(t, rpctypes.ErrPermissionDenied)
	})
	t.Run("not with the session", func(t *testing.T) {
		t.Parallel()
		b := newBallot(t, server(t))
		l := b.leaders(t, t.Context(), b.election)
		l.reports(t, nil, "")
		require.NoError(t, b.session.Close())
		rival := b.rival(t)
		b.wins(t, rival, "value")
		l.reports(t, rival, "value")
	})
}

func TestLeadersOf(t *testing.T) {
	t.Parallel()
	l := newLockTest(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_, err := concurrency.LeaderOf(ctx, l.outside, l.name)
	require.Equal(t, concurrency.ErrElectionNoLeader, err)
	e := concurrency.NewElection(l.session, l.name)
	f := counted(t, l.outside)
	steps := []struct {
		value string
		then  func() error
	}{
		{"", func() error { return e.Campaign(ctx, "first") }},
		{"first", func() error { return e.Proclaim(ctx, "second") }},
		{"second", func() error { return e.Resign(ctx) }},
		{"", func() error { cancel(); return nil }},
	}
	for leader, err := range concurrency.LeadersOf(ctx, l.outside, l.name) {
		if len(steps) == 0 {
			require.Equal(t, context.Canceled, err)
			continue
		}
		require.NoError(t, err)
		require.Equal(t, steps[0].value, leader.Value)
		require.Equal(t, e.Rev(), leader.Rev)
		require.NoError(t, steps[0].then())
		steps = steps[1:]
	}
	require.Empty(t, steps)
	require.Zero(t, f.Count(fault.Grant), "no lease is needed")
	_, err = concurrency.LeaderOf(ctx, l.outside, l.name)
	require.Equal(t, context.Canceled, err)
	f.Refuse(fault.Get, 1, codes.PermissionDenied, "etcdserver: permission denied")
	_, err = concurrency.LeaderOf(t.Context(), l.outside, l.name)
	require.Equal(t, rpctypes.ErrPermissionDenied, err)
	for _, err := range concurrency.LeadersOf(t.Context(), l.outside, l.name) {
		if err == nil {
			break // a loop that is left early leaves nothing running: goleak looks
		}
	}
}

func TestLeadersOfMisuse(t *testing.T) {
	t.Parallel()
	var missing context.Context
	c := client(t)
	for _, call := range []func(){
		func() { concurrency.LeadersOf(t.Context(), nil, "name") },
		func() { concurrency.LeadersOf(missing, c, "name") },
		func() { _, _ = concurrency.LeaderOf(t.Context(), nil, "name") },
		func() { _, _ = concurrency.LeaderOf(missing, c, "name") },
		func() { concurrency.WithLeaders(nil) },
		func() { _ = concurrency.RunLeader(t.Context(), c, "name", "value", unled(t), nil) },
		func() { (&concurrency.Election{}).Session() },
	} {
		requireOurPanic(t, call)
	}
}

// observing reports whether an observer, or any watch, is running in this process.
func observing() bool {
	stacks := make([]byte, 4<<20)
	stacks = stacks[:runtime.Stack(stacks, true)]
	return strings.Contains(string(stacks), "concurrency.(*observer).observe(") ||
		strings.Contains(string(stacks), "watch.(*Watches).watchInto.func")
}

// It runs alone, so that all goroutines of this package are its own.
func TestElectionObserveLeavesNoGoroutine(t *testing.T) {
	b := newBallot(t, server(t))
	b.wins(t, b.election, "leader")
	ctx, cancel := context.WithCancel(t.Context())
	observed := b.election.Observe(ctx)
	require.Empty(t, b.until(t, observed, "leader"))
	etcdtest.Eventually(t, observing, "the observer's goroutines")
	cancel()
	closes(t, observed)
	etcdtest.Eventually(t, func() bool { return !observing() }, "their end")
}

// Not parallel, because it checks all goroutines.
func TestLeadersLeavesNothingRunning(t *testing.T) {
	ends := func(when string) { // a goroutine has stopped a moment before it is gone
		t.Helper()
		etcdtest.Eventually(t, func() bool { return !observing() }, "%s", when)
	}
	b := newBallot(t, server(t))
	b.wins(t, b.election, "leader")
	for range b.election.Leaders(t.Context()) {
		etcdtest.Eventually(t, observing, "its goroutines")
		break
	}
	ends("after a loop that was left")
	require.PanicsWithValue(t, "stop", func() {
		for range b.election.Leaders(t.Context()) {
			panic("stop")
		}
	})
	ends("after a panic in the loop")
	for range b.election.Leaders(cancelled()) {
	}
	ends("after a loop that ended")
}

// The only candidate is elected and resigns.
func BenchmarkCampaign(b *testing.B) {
	compare(b, func(b *testing.B, client *clientv3.Client, name string) func(context.Context) error {
		e := concurrency.NewElection(session(b, client), name)
		return cycle(func(ctx context.Context) error { return e.Campaign(ctx, "value") }, e.Resign)
	}, func(b *testing.B, client *clientv3.Client, name string) func(context.Context) error {
		e := upstream.NewElection(upstreamSession(b, client), name)
		return cycle(func(ctx context.Context) error { return e.Campaign(ctx, "value") }, e.Resign)
	})
}

// A Resign ends the leadership of all handles of the session. They are informed before the deletion is sent.
func TestCtxEndsWhenAnotherHandleResigns(t *testing.T) {
	t.Parallel()
	l, h := taken(t, leadershipOf)
	other := leadershipOf(l.session, l.name)
	require.NoError(t, other.take(t.Context()))
	ctx := h.Ctx()
	sent := l.faults.Hold(fault.Txn, 1)
	call := etcdtest.Go(func() error { return other.giveBack(t.Context()) })
	ended(t, sent.Reached(), "the deletion is about to be sent")
	require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
	l.waitKeys(t, 1)
	sent.Open()
	require.NoError(t, call.Wait(t))
}

func TestElectionMethodsFromAnyGoroutine(t *testing.T) {
	t.Parallel()
	b := newBallot(t, server(t))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	observed := b.election.Observe(ctx)
	var wg sync.WaitGroup
	for i := range 8 {
		wg.Go(func() {
			for range 5 {
				assert.NoError(t, b.election.Campaign(ctx, strconv.Itoa(i)))
				b.election.Key()
				b.election.Rev()
				b.election.Header()
				if err := b.election.Proclaim(ctx, strconv.Itoa(i)); err != nil {
					assert.Equal(t, concurrency.ErrElectionNotLeader, err) // another has resigned
				}
				if _, err := b.election.Leader(ctx); err != nil {
					assert.Equal(t, concurrency.ErrElectionNoLeader, err)
				}
				assert.NoError(t, b.election.Resign(ctx))
			}
		})
	}
	wg.Wait()
	b.waitKeys(t, 0)
	cancel()
	for range observed { // until it is closed
	}
}
