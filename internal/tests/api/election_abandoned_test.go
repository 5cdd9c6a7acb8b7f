package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// In these tests, the oldest key of an election is one that its session is going to delete.

func TestLeader_DoesNotReportTheKeyOfAFailedCampaign(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, l := b.T(), lockTestIn(b, "job")
		e := concurrency.NewElection(l.session, l.name)
		join, searchForItsKey := l.faults.HoldAnswer(fault.Txn, 1), l.faults.Hold(fault.Get, 1)
		defer join.Open()
		defer searchForItsKey.Open()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Equal(t, context.DeadlineExceeded, e.Campaign(ctx, "me"))
		require.Len(t, etcdtest.Keys(t, l.outside, l.name), 1)

		_, err := e.Leader(t.Context())
		require.Equal(t, concurrency.ErrElectionNoLeader, err)
	})
}

func TestLeader_DoesNotReportTheKeyOfALateJoin(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, l := b.T(), lockTestIn(b, "job")
		e := concurrency.NewElection(l.session, l.name)
		l.network.Stall(5 * time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Equal(t, context.DeadlineExceeded, e.Campaign(ctx, "me"))

		_, err := e.Leader(t.Context())
		require.Equal(t, concurrency.ErrElectionNoLeader, err)

		require.NoError(t, e.Campaign(t.Context(), "me again"))
		resp, err := e.Leader(t.Context())
		require.NoError(t, err)
		require.Equal(t, "me again", string(resp.Kvs[0].Value))
	})
}

func TestLeader_DoesNotReportTheKeyOfAFailedResign(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, l := b.T(), lockTestIn(b, "job")
		e := concurrency.NewElection(l.session, l.name)
		require.NoError(t, e.Campaign(t.Context(), "me"))
		l.faults.Refuse(fault.Txn, 1e6, codes.PermissionDenied, "not now")
		defer l.faults.Clear()
		require.Error(t, e.Resign(t.Context()))
		require.Len(t, etcdtest.Keys(t, l.outside, l.name), 1)

		_, err := e.Leader(t.Context())
		require.Equal(t, concurrency.ErrElectionNoLeader, err)
	})
}

func TestLeader_ReportsAnInheritedKey(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, l := b.T(), lockTestIn(b, "job")
		require.NoError(t, concurrency.NewElection(l.session, l.name).Campaign(t.Context(), "me"))
		l.session.Orphan()

		successor := session(t, l.outside, concurrency.WithLease(l.session.Lease()))
		resp, err := concurrency.NewElection(successor, l.name).Leader(t.Context())
		require.NoError(t, err)
		require.Equal(t, "me", string(resp.Kvs[0].Value))
	})
}
