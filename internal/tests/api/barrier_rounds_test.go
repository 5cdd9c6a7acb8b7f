package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// largeBarrier is the smallest size at which the participants no longer read all tickets.
const largeBarrier = 17

// enterAll lets the participants enter together.
func (y *barrierFixture) enterAll(all []participant) {
	y.t.Helper()
	y.returned(y.start(all, participant.enter)...)
}

func (y *barrierFixture) start(all []participant, call func(participant, context.Context) *etcdtest.Call) (calls []*etcdtest.Call) {
	for _, p := range all {
		calls = append(calls, call(p, y.t.Context()))
	}
	return calls
}

func TestDoubleBarrier_LateLeaveSparesTheNextRound(t *testing.T) {
	withBarrier(t, 2, func(y *barrierFixture) {
		all, ctx := y.participants(5), y.t.Context()
		y.enterAll(all[:2])
		bound, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		require.Equal(y.t, context.DeadlineExceeded, all[0].Leave(bound))
		y.returned(all[1].leave(ctx))

		y.enterAll(all[2:4])
		leaving := all[2].leave(ctx)
		y.blocked(leaving)
		y.returned(all[0].leave(ctx))

		next := all[4].enter(ctx)
		y.blocked(next) // all[3] is still inside
		y.returned(all[3].leave(ctx), leaving)
		y.returned(all[0].enter(ctx), next)
	})
}

// The slow participant has seen another one inside, whose key is back for the next round by the time it looks again.
func TestDoubleBarrier_LeaveWaitsForNobodyOfTheNextRound(t *testing.T) {
	withBarrier(t, largeBarrier, func(y *barrierFixture) {
		all := y.participants(largeBarrier)
		slow, others := all[0], all[1:]
		y.enterAll(all)
		read := slow.faults.HoldAnswer(fault.Get, 1)
		leaving := slow.leave(y.t.Context())
		y.blocked(leaving)

		y.returned(y.start(others, participant.leave)...)
		y.blocked(y.start(others, participant.enter)...)
		read.Open()
		require.NoError(y.t, promptly(y.t, leaving))
	})
}

// Two handles of a session are one participant. The first leaves just when the second finds itself inside.
func TestDoubleBarrier_SiblingLeavesDuringEnter(t *testing.T) {
	withBarrier(t, 1, func(y *barrierFixture) {
		first, ctx := y.participant(), y.t.Context()
		second := first
		second.DoubleBarrier = concurrency.NewDoubleBarrier(first.session, y.name, y.n)
		y.returned(first.enter(ctx))
		read := first.faults.HoldAnswer(fault.Get, 1)
		entering := second.enter(ctx)
		y.blocked(entering)

		y.returned(first.leave(ctx))
		read.Open()
		y.returned(entering)
		y.waitKeys(first.client, 1)
		y.returned(second.leave(ctx))
	})
}

func TestDoubleBarrier_RefusedReadOfALargeRound(t *testing.T) {
	withBarrier(t, largeBarrier, func(y *barrierFixture) {
		all := y.participants(largeBarrier)
		refuse := func() { all[0].faults.Refuse(fault.Get, 1, codes.ResourceExhausted, "rate limit") }
		refuse() // Enter can do without this read
		y.enterAll(all)

		refuse()
		require.ErrorIs(y.t, all[0].Leave(y.t.Context()), errRateLimit)
		y.returned(y.start(all, participant.leave)...)
	})
}

func TestDoubleBarrier_RefusedBeginOfARoundFailsEnter(t *testing.T) {
	withBarrier(t, 1, func(y *barrierFixture) {
		p := y.participant()
		p.faults.After(fault.Txn, 1, func(error) { p.faults.Refuse(fault.Txn, 1, codes.ResourceExhausted, "rate limit") })
		require.ErrorIs(y.t, p.Enter(y.t.Context()), errRateLimit)
		y.nothingLeft(p.client)
	})
}

// The key is gone before the first Leave, whose request is refused. The second can't know who has deleted it.
func TestDoubleBarrier_EvictedParticipantEntersAgainAfterARefusedLeave(t *testing.T) {
	withBarrier(t, 1, func(y *barrierFixture) {
		p, ctx := y.participant(), y.t.Context()
		y.returned(p.enter(ctx))
		_, err := p.client.Delete(ctx, y.name+"/waiters/", clientv3.WithPrefix())
		require.NoError(y.t, err)
		p.faults.Refuse(fault.Txn, 1, codes.PermissionDenied, rpctypes.ErrPermissionDenied.Error())
		require.Equal(y.t, rpctypes.ErrPermissionDenied, p.Leave(ctx))
		etcdtest.Settle()

		if err := p.Leave(ctx); err != nil {
			require.Equal(y.t, concurrency.ErrSessionExpired, err)
		}
		y.returned(p.enter(ctx))
	})
}

// The first round is full, but has not begun. The key of the participant behind it sorts before all others.
func TestDoubleBarrier_SurplusParticipantMovesUpIntoALargeRound(t *testing.T) {
	withBarrier(t, largeBarrier, func(y *barrierFixture) {
		all, ctx := y.participants(largeBarrier+1), y.t.Context()
		surplus, nth := all[0], all[1]
		early := y.start(all[2:], participant.enter)
		y.blocked(early...)
		nth.faults.Hold(fault.Txn, 2) // which would begin the round
		bound, giveUp := context.WithCancel(ctx)
		beginning := nth.enter(bound)
		y.blocked(beginning)
		entering := surplus.enter(ctx)
		y.blocked(entering)

		giveUp()
		require.Equal(y.t, context.Canceled, beginning.Wait(y.t))
		y.returned(append(early, entering)...)
	})
}
