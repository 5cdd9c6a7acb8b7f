package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestElection_ResignWithdrawsACampaign(t *testing.T) {
	t.Parallel()
	electionKind.run(t, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
		l.delete(t, h.Key()) // the handle still believes that it leads
		l.heldByOpponent(t)
		campaign := startBlocked(t, t.Context(), h.take)
		require.NoError(t, h.giveBack(t.Context()))
		require.Len(t, etcdtest.Keys(t, l.outside, l.name), 1)
		require.Equal(t, concurrency.ErrSessionExpired, campaign.Wait(t))
	})
}

// The client itself may do nothing, so the cleanup of the campaign never succeeds.
func TestElection_ResignWithdrawsACampaignWithItsCredentials(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		p.setGateway(func(ctx context.Context, _ *pb.TxnRequest) error {
			if md, _ := metadata.FromOutgoingContext(ctx); len(md.Get("user")) == 0 {
				return rpctypes.ErrGRPCPermissionDenied
			}
			return nil
		})
		ctx := asUser(t, "admin")
		leader, candidate := leadershipOf(session(t, s.outside), "election"), leadershipOf(session(t, p.client), "election")
		require.NoError(t, leader.take(t.Context()))
		campaign := startBlocked(t, ctx, candidate.take)
		s.Sleep(time.Second)

		require.NoError(t, candidate.giveBack(ctx))
		require.Equal(t, concurrency.ErrSessionExpired, campaign.Wait(t))
		require.NoError(t, leader.giveBack(t.Context()))
		etcdtest.WaitKeys(t, s.outside, "election/", 0)
	})
}

// Observe may report that a candidate leads before its Campaign has returned.
func TestElection_ProclaimBeforeCampaignReturns(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		e, join := concurrency.NewElection(l.session, l.name), l.faults.HoldAnswer(fault.Txn, 1)
		campaign := startBlocked(t, t.Context(), func(ctx context.Context) error { return e.Campaign(ctx, "first") })
		proclaim := startBlocked(t, t.Context(), func(ctx context.Context) error { return e.Proclaim(ctx, "second") })
		join.Open()
		require.NoError(t, campaign.Wait(t))
		require.NoError(t, proclaim.Wait(t))
		require.Equal(t, "second", string(etcdtest.Keys(t, l.outside, l.name)[0].Value))
	})
}

func TestElection_GuardFromKeyAndRev(t *testing.T) {
	t.Parallel()
	electionKind.run(t, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
		term := h.Rev()
		require.NoError(t, l.session.Close())
		require.Equal(t, term, h.Rev())
		guard := clientv3.Compare(clientv3.CreateRevision(h.Key()), "=", h.Rev())
		resp, err := namespace.NewKV(l.outside.KV, "app/").Txn(t.Context()).If(guard).Commit()
		require.NoError(t, err)
		require.False(t, resp.Succeeded)
	})
}

// A loop that campaigns until it is canceled has to end, even if its session was closed first.
func TestElection_CanceledOnAClosedSession(t *testing.T) {
	t.Parallel()
	eachLock(t, upstreamKinds, func(t *testing.T, l *lockTest, h holder) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		require.NoError(t, l.session.Close())
		require.Equal(t, context.Canceled, h.take(ctx))
	})
}

// Proclaim has to ask whether a waiting campaign has won meanwhile.
func TestProclaim_DuringACampaignReturnsARefusedRead(t *testing.T) {
	t.Parallel()
	virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
		leader := b.rival(t)
		b.wins(t, leader, "rival")
		campaign := startBlocked(t, t.Context(), func(ctx context.Context) error { return b.election.Campaign(ctx, "old") })

		b.faults.Refuse(fault.Get, 1, codes.PermissionDenied, rpctypes.ErrPermissionDenied.Error())
		require.Equal(t, rpctypes.ErrPermissionDenied, b.election.Proclaim(t.Context(), "new"))

		require.NoError(t, leader.Resign(t.Context()))
		require.NoError(t, campaign.Wait(t))
		b.leads(t, b.election, "old")
	})
}

// A second Campaign of a candidate reads the queue, and then writes its value with a request of its own.
func TestElection_CampaignAgainMeetsAFault(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		inject func(t *testing.T, l *lockTest, key string)
		want   error
	}{
		"the read is refused":          {func(_ *testing.T, l *lockTest, _ string) { l.deny(fault.Get) }, rpctypes.ErrPermissionDenied},
		"the write loses its response": {func(_ *testing.T, l *lockTest, _ string) { l.faults.LoseAnswer(fault.Txn, 2, nil) }, nil},
		"the key is deleted before the write": {func(t *testing.T, l *lockTest, key string) {
			l.faults.Before(fault.Txn, 2, func() { l.delete(t, key) })
		}, concurrency.ErrSessionExpired},
	} {
		t.Run(name, func(t *testing.T) {
			virtualLockTest(t, func(t *testing.T, l *lockTest) {
				leader := l.held(t)
				startBlocked(t, t.Context(), leadershipOf(l.session, l.name).take)
				l.network.SetRoundTrip(virtual.RoundTrip{Min: 10 * time.Millisecond, Max: 10 * time.Millisecond})

				c.inject(t, l, l.sessionKeys(t)[0])
				again := etcdtest.Go(func() error { return concurrency.NewElection(l.session, l.name).Campaign(t.Context(), "new") })
				time.Sleep(time.Second)
				require.NoError(t, leader.Unlock(t.Context()))
				require.Equal(t, c.want, promptly(t, again))
			})
		})
	}
}

func TestElection_ResignWaitsForNoLaterCampaign(t *testing.T) {
	t.Parallel()
	electionKind.run(t, func(t *testing.T, l *lockTest, h holder) {
		l.held(t)
		startBlocked(t, t.Context(), h.take)
		deletion := l.faults.Hold(fault.Txn, 1)
		resign := etcdtest.Go(func() error { return h.giveBack(t.Context()) })
		requireClosed(t, deletion.Reached(), "the deletion")

		startBlocked(t, t.Context(), h.take)
		require.NoError(t, promptly(t, resign))
	})
}

func TestProclaim_BeforeTheFirstCandidateHasJoined(t *testing.T) {
	t.Parallel()
	virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
		join := b.faults.Hold(fault.Txn, 1)
		campaign := startBlocked(t, t.Context(), func(ctx context.Context) error { return b.election.Campaign(ctx, "old") })
		require.Equal(t, concurrency.ErrElectionNotLeader, b.election.Proclaim(t.Context(), "new"))

		join.Open()
		require.NoError(t, campaign.Wait(t))
		b.leads(t, b.election, "old")
	})
}
