package api_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// firstReport returns the key of the first leader that a handle reports.
type firstReport func(context.Context, *concurrency.Election) (key string, err error)

// eachReport runs a test for each method that holds a leader back, in virtual time.
func eachReport(t *testing.T, test func(t *testing.T, b *electionFixture, first firstReport)) {
	for name, first := range map[string]firstReport{
		"Observe": func(ctx context.Context, e *concurrency.Election) (string, error) {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			for resp := range e.Observe(ctx) {
				return string(resp.Kvs[0].Key), nil
			}
			return "", ctx.Err()
		},
		"Leaders": func(ctx context.Context, e *concurrency.Election) (string, error) {
			for leader, err := range e.Leaders(ctx) {
				return leader.Key, err
			}
			return "", nil
		},
		"Leader": func(ctx context.Context, e *concurrency.Election) (string, error) {
			resp, err := e.Leader(ctx)
			if err != nil {
				return "", err
			}
			return string(resp.Kvs[0].Key), nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtualElectionTest(t, func(t *testing.T, b *electionFixture) { test(t, b, first) })
		})
	}
}

// recognize checks in the background that another handle of the session reports the Key of b.election.
func (b *electionFixture) recognize(ctx context.Context, first firstReport) *etcdtest.Call {
	return etcdtest.Go(func() error {
		reported, err := first(ctx, b.handle())
		if own := b.election.Key(); err == nil && reported != own {
			return fmt.Errorf("the leader is %q, and Key is %q", reported, own)
		}
		return err
	})
}

func TestOwnKey_WaitsForTheJoin(t *testing.T) {
	t.Parallel()
	eachReport(t, func(t *testing.T, b *electionFixture, first firstReport) {
		join := b.faults.HoldAnswer(fault.Txn, 1)
		campaign := b.waits(t, t.Context(), b.election, "v", 1)
		report := b.recognize(t.Context(), first)
		etcdtest.RequireBlocked(t, report)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Equal(t, context.DeadlineExceeded, b.recognize(ctx, first).Wait(t))
		for leader, err := range concurrency.LeadersOf(t.Context(), b.client, b.name) {
			require.NoError(t, err)
			require.Equal(t, "v", leader.Value)
			break
		}
		require.Empty(t, b.election.Key(), "LeadersOf does not wait")

		join.Open()
		require.NoError(t, report.Wait(t))
		require.NoError(t, campaign.Wait(t))
	})
}

func TestOwnKey_WaitsForTheHandOver(t *testing.T) {
	t.Parallel()
	eachReport(t, func(t *testing.T, b *electionFixture, first firstReport) {
		rival := b.rival(t)
		b.wins(t, rival, "rival")
		watch := b.faults.Hold(fault.Watch, 1)
		campaign := b.waits(t, t.Context(), b.election, "v", 2)
		requireClosed(t, watch.Reached(), "the watch of the campaign")
		reported, err := first(t.Context(), b.election)
		require.NoError(t, err)
		require.Equal(t, rival.Key(), reported)

		require.NoError(t, rival.Resign(t.Context()))
		report := b.recognize(t.Context(), first)
		etcdtest.RequireBlocked(t, report)
		watch.Open()
		require.NoError(t, report.Wait(t))
		require.NoError(t, campaign.Wait(t))
	})
}

func TestOwnKey_WaitEndsWhenTheCampaignFails(t *testing.T) {
	t.Parallel()
	eachReport(t, func(t *testing.T, b *electionFixture, first firstReport) {
		b.wins(t, b.election, "v")
		ctx, cancel := context.WithCancel(t.Context())
		join := b.faults.Hold(fault.Txn, 1)
		campaign := etcdtest.Go(func() error { return b.handle().Campaign(ctx, "v") })
		requireClosed(t, join.Reached(), "the join")
		report := b.recognize(t.Context(), first)
		etcdtest.RequireBlocked(t, report)
		cancel()
		require.Equal(t, context.Canceled, campaign.Wait(t))
		require.NoError(t, report.Wait(t))
	})
}

func TestOwnKey_NoWaitForALeaderThatCampaignsAgain(t *testing.T) {
	t.Parallel()
	eachReport(t, func(t *testing.T, b *electionFixture, first firstReport) {
		b.wins(t, b.election, "v")
		join := b.faults.Hold(fault.Txn, 1)
		campaign := etcdtest.Go(func() error { return b.election.Campaign(t.Context(), "w") })
		requireClosed(t, join.Reached(), "the join")
		require.NoError(t, b.recognize(t.Context(), first).Wait(t))
		etcdtest.RequireBlocked(t, campaign)
		join.Open()
		require.NoError(t, campaign.Wait(t))
	})
}

// The last value of the former term has the key with which the session waits again.
func TestOwnKey_NoWaitForAFormerTerm(t *testing.T) {
	t.Parallel()
	virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
		ctx, rival := t.Context(), b.rival(t)
		b.wins(t, b.election, "first")
		observed := b.election.Observe(ctx)
		require.Equal(t, "first", string((<-observed).Kvs[0].Value))
		takeOver := b.waits(t, ctx, rival, "rival", 2)
		require.NoError(t, b.election.Proclaim(ctx, "last"))
		require.NoError(t, b.election.Resign(ctx))
		require.NoError(t, takeOver.Wait(t))
		campaign := b.waits(t, ctx, b.election, "again", 2)
		etcdtest.Settle()

		var values []string
		require.NoError(t, etcdtest.Go(func() error {
			for resp := range observed {
				if values = append(values, string(resp.Kvs[0].Value)); len(values) == 2 {
					break
				}
			}
			return nil
		}).Wait(t))
		require.Equal(t, []string{"last", "rival"}, values)
		require.NoError(t, rival.Resign(ctx))
		require.Equal(t, string((<-observed).Kvs[0].Key), b.election.Key())
		require.NoError(t, campaign.Wait(t))
	})
}

// A campaign joins again if another handle has won by its ticket and resigned.
func TestOwnKey_WaitsForASecondJoin(t *testing.T) {
	t.Parallel()
	virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
		ctx, rival, sibling := t.Context(), b.rival(t), b.handle()
		b.wins(t, rival, "rival")
		watch := b.faults.Hold(fault.Watch, 1)
		campaign := b.waits(t, ctx, b.election, "v", 2)
		requireClosed(t, watch.Reached(), "the watch of the campaign")
		require.NoError(t, rival.Resign(ctx))
		b.wins(t, sibling, "v")
		require.NoError(t, sibling.Resign(ctx))
		join := b.faults.HoldAnswer(fault.Txn, 1)
		watch.Open()
		requireClosed(t, join.Reached(), "the second join")

		report := etcdtest.Go(func() error { _, err := sibling.Leader(ctx); return err })
		etcdtest.RequireBlocked(t, report)
		join.Open()
		require.NoError(t, report.Wait(t))
		require.NoError(t, campaign.Wait(t))
	})
}
