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

// failCampaign lets a campaign time out although etcd has put its key. The session's search for the key gets no response.
func failCampaign(t *testing.T, l *lockTest, e *concurrency.Election) {
	join, search := l.faults.HoldAnswer(fault.Txn, 1), l.faults.Hold(fault.Get, 1)
	t.Cleanup(join.Open)
	t.Cleanup(search.Open)
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	require.Equal(t, context.DeadlineExceeded, e.Campaign(ctx, "me"))
	require.Len(t, etcdtest.Keys(t, l.outside, l.name), 1)
}

func TestLeader_DoesNotReportTheKeyOfAFailedCampaign(t *testing.T) {
	t.Parallel()
	for name, evicted := range map[string]bool{"first campaign": false, "after an unnoticed eviction": true} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, l := b.T(), lockTestIn(b, "job")
				e := concurrency.NewElection(l.session, l.name)
				if evicted {
					require.NoError(t, e.Campaign(t.Context(), "me"))
					l.delete(t, e.Key())
				}
				failCampaign(t, l, e)

				_, err := e.Leader(t.Context())
				require.Equal(t, concurrency.ErrElectionNoLeader, err)
			})
		})
	}
}

func TestLeader_DoesNotReportAKeyThatWasDeletedSinceItsRead(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, l := b.T(), lockTestIn(b, "job")
		e := concurrency.NewElection(l.session, l.name)
		require.NoError(t, e.Campaign(t.Context(), "me"))
		read := l.faults.HoldAnswer(fault.Get, 1)
		asking := etcdtest.Go(func() error { _, err := e.Leader(t.Context()); return err })
		requireClosed(t, read.Reached(), "the read")

		require.NoError(t, e.Resign(t.Context()))
		read.Open()
		require.Equal(t, concurrency.ErrElectionNoLeader, asking.Wait(t))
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
