package borrowed

import (
	"context"
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

func playElection(t *testing.T, p *process) {
	e := concurrency.NewElection(p.session(t), p.lend("job"))
	leadsWith := func(value string) {
		resp, err := e.Leader(t.Context())
		require.NoError(t, err)
		require.Equal(t, value, string(resp.Kvs[0].Value))
	}
	p.reuse()

	require.NoError(t, e.Lead(t.Context(), p.lend("first"), func(context.Context) error { leadsWith("first"); return nil }))
	p.reuse()
	require.NoError(t, e.Campaign(t.Context(), p.lend("second")))
	p.reuse()
	leadsWith("second")
	require.NoError(t, e.Proclaim(t.Context(), p.lend("third")))
	p.reuse()
	leadsWith("third")
	noticesEviction(t, p, e, "job")
}

func playResumeElection(t *testing.T, p *process) {
	predecessor, err := concurrency.NewSession(p.outside)
	require.NoError(t, err)
	won := concurrency.NewElection(predecessor, "job")
	require.NoError(t, won.Campaign(t.Context(), "host"))
	predecessor.Orphan()

	s := p.session(t, concurrency.WithLease(predecessor.Lease()))
	e := concurrency.ResumeElection(s, p.lend("job/"), p.lend(won.Key()), won.Rev())
	withoutSession := concurrency.ResumeElection(nil, p.lend("job/"), p.lend(won.Key()), won.Rev())
	p.reuse()

	require.Equal(t, won.Key(), withoutSession.Key())
	require.NoError(t, e.Resign(t.Context()))
	require.Empty(t, p.stored(t, ""))
}

func playObservers(t *testing.T, p *process) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	e := concurrency.NewElection(p.session(t), "job")
	observed := e.Observe(ctx)
	next, stop := iter.Pull2(concurrency.LeadersOf(ctx, p.client, p.lend("job")))
	defer stop()
	p.reuse()

	for _, value := range []string{"first", "second", "third"} {
		require.NoError(t, e.Campaign(ctx, value))

		read, err := e.Leader(ctx)
		require.NoError(t, err)
		for _, resp := range []*clientv3.GetResponse{read, <-observed} {
			require.NotNil(t, resp)
			require.Equal(t, []string{e.Key() + "=" + value}, pairs(resp.Kvs))
			overwriteResponse(resp.Header, resp.Kvs...)
		}

		leader, err := concurrency.LeaderOf(ctx, p.client, p.lend("job"))
		require.NoError(t, err)
		p.reuse()
		require.Equal(t, e.Key(), leader.Key)

		leader, err, _ = next()
		require.NoError(t, err)
		require.Equal(t, value, leader.Value)
	}
}

func playRunLeader(t *testing.T, p *process) {
	// While its observer lags, the status has the value of the campaign.
	faults, opts := fault.Intercept()
	client, _ := p.bubble.Client("candidate", opts...)
	faults.HoldAll(fault.Get)
	defer faults.Clear()

	var status concurrency.LeaderStatus
	var leader concurrency.Leader
	work := func(context.Context) error {
		leader = status.Leader()
		return nil
	}
	require.NoError(t, concurrency.RunLeader(t.Context(), client, p.lend("job"), p.lend("host"), work, p.traced(concurrency.WithStatus(&status))...))
	p.reuse()
	require.Equal(t, "host", leader.Value)
}
