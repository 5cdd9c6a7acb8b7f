package api_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// followerTest runs a test with a handle that was resumed with the key of another session's leader.
func followerTest(t *testing.T, test func(t *testing.T, b *electionFixture, leader, follower *concurrency.Election)) {
	t.Parallel()
	virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
		leader := b.rival(t)
		b.wins(t, leader, "leader")
		test(t, b, leader, concurrency.ResumeElection(b.session, b.name, leader.Key(), leader.Rev()))
	})
}

func TestFollower_CampaignForgetsTheLeadersKey(t *testing.T) {
	followerTest(t, func(t *testing.T, b *electionFixture, leader, follower *concurrency.Election) {
		claim := follower.Ctx()
		campaign := b.waits(t, t.Context(), follower, "follower", 2)
		require.Empty(t, follower.Key())
		require.EqualValues(t, unheldRev, follower.Rev())
		require.Equal(t, concurrency.ErrElectionNotLeader, cause(t, claim))
		require.Equal(t, concurrency.ErrElectionNotLeader, follower.Proclaim(t.Context(), "follower"))
		require.NoError(t, follower.Resign(t.Context()))
		require.Equal(t, concurrency.ErrSessionExpired, campaign.Wait(t))
		b.waitKeys(t, 1)
		b.leads(t, leader, "leader")
	})
}

func TestFollower_FailedCampaignForgetsItToo(t *testing.T) {
	followerTest(t, func(t *testing.T, b *electionFixture, leader, follower *concurrency.Election) {
		require.Equal(t, context.Canceled, follower.Campaign(cancelled(), "follower"))
		require.NoError(t, follower.Resign(t.Context()))
		b.leads(t, leader, "leader")
	})
}

func TestFollower_LeadWaitsForItsTurn(t *testing.T) {
	followerTest(t, func(t *testing.T, _ *electionFixture, leader, follower *concurrency.Election) {
		lead := etcdtest.Go(func() error {
			return follower.Lead(t.Context(), "follower", func(context.Context) error { return errWork })
		})
		etcdtest.RequireBlocked(t, lead)
		require.NoError(t, leader.Resign(t.Context()))
		require.Equal(t, errWork, lead.Wait(t))
	})
}

func TestFollower_ResignWithoutCampaignDeposesTheLeader(t *testing.T) {
	followerTest(t, func(t *testing.T, b *electionFixture, _, follower *concurrency.Election) {
		require.NoError(t, follower.Resign(t.Context()))
		require.Empty(t, etcdtest.Keys(t, b.outside, b.name+"/"))
	})
}
