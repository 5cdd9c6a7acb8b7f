package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// In these tests, the oldest key of an election is one that its session is going to delete.

// failCampaign lets a campaign time out although etcd has put its key. The session finds the key only when search is opened.
func failCampaign(t *testing.T, l *lockTest, e *concurrency.Election) (search *fault.Gate) {
	join, search := l.faults.HoldAnswer(fault.Txn, 1), l.faults.Hold(fault.Get, 1)
	t.Cleanup(join.Open)
	t.Cleanup(search.Open)
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	require.Equal(t, context.DeadlineExceeded, e.Campaign(ctx, "me"))
	require.Len(t, etcdtest.Keys(t, l.outside, l.name), 1)
	return search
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

func TestObserve_DoesNotReportTheKeyOfAFailedCampaign(t *testing.T) {
	t.Parallel()
	for next, campaigner := range map[string]func(*testing.T, *lockTest, *fault.Gate) *concurrency.Session{
		"a rival": func(t *testing.T, l *lockTest, search *fault.Gate) *concurrency.Session {
			search.Open()
			time.Sleep(time.Second)
			return session(t, l.outside)
		},
		"the same session": func(_ *testing.T, l *lockTest, _ *fault.Gate) *concurrency.Session { return l.session },
	} {
		t.Run(next, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, l := b.T(), lockTestIn(b, "job")
				e := concurrency.NewElection(l.session, l.name)
				search := failCampaign(t, l, e)
				var first *clientv3.GetResponse
				observing := etcdtest.Go(func() error { first = <-e.Observe(t.Context()); return nil })
				time.Sleep(time.Second)

				winner := concurrency.NewElection(campaigner(t, l, search), l.name)
				etcdtest.RequireBlocked(t, observing)
				require.NoError(t, winner.Campaign(t.Context(), "me"))
				require.NoError(t, observing.Wait(t))
				require.Equal(t, winner.Rev(), first.Kvs[0].CreateRevision)
			})
		})
	}
}

func TestObserve_DoesNotReportACampaignThatFailsMeanwhile(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, l := b.T(), lockTestIn(b, "job")
		e := concurrency.NewElection(l.session, l.name)
		leaders := e.Observe(t.Context())
		time.Sleep(time.Second)

		join := l.faults.HoldAnswer(fault.Txn, 1)
		defer join.Open()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Equal(t, context.DeadlineExceeded, e.Campaign(ctx, "me"))

		rival := concurrency.NewElection(session(t, l.outside), l.name)
		time.AfterFunc(time.Second, func() { assert.NoError(t, rival.Campaign(t.Context(), "rival")) })
		require.Equal(t, "rival", string((<-leaders).Kvs[0].Value))
		time.Sleep(time.Second) // until its Campaign has returned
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
