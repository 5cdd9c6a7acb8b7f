package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// eachFormerLeader runs a test for each way to lose a leadership. The handle knows of the loss, and "name/rival" waits or leads.
func eachFormerLeader(t *testing.T, test func(t *testing.T, l *lockTest, e *concurrency.Election)) {
	t.Parallel()
	for name, depose := range map[string]func(*virtual.Bubble, *lockTest, string){
		"eviction": func(b *virtual.Bubble, l *lockTest, key string) { l.delete(b.T(), key) },
		"deadline": func(b *virtual.Bubble, _ *lockTest, _ string) { require.NoError(b.T(), b.Restart(standbyOutage)) },
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, l := b.T(), lockTestIn(b, "name", concurrency.WithTTL(10))
				e := concurrency.NewElection(l.session, l.name)
				require.NoError(t, e.Campaign(t.Context(), ""))
				l.put(t, "name/rival", clientv3.NoLease)
				key, term := e.Key(), e.Ctx()

				depose(b, l, key)
				require.ErrorIs(t, cause(t, term), concurrency.ErrSessionExpired)
				require.Equal(t, key, e.Key())
				test(t, l, e)
			})
		})
	}
}

func TestElectionKey_MakesAFalseGuardAfterALoss(t *testing.T) {
	eachFormerLeader(t, func(t *testing.T, l *lockTest, e *concurrency.Election) {
		l.waitKeys(t, 1)
		require.False(t, l.isTrue(t, clientv3.Compare(clientv3.CreateRevision(e.Key()), "=", e.Rev())))
	})
}

func TestElectionKey_IsEmptyAfterProclaimHasFailed(t *testing.T) {
	eachFormerLeader(t, func(t *testing.T, l *lockTest, e *concurrency.Election) {
		require.Equal(t, concurrency.ErrElectionNotLeader, e.Proclaim(t.Context(), ""))
		require.Empty(t, e.Key())

		require.NoError(t, e.Resign(t.Context()))
		resigned := time.Now()
		l.waitKeys(t, 1)
		require.Less(t, time.Since(resigned), standbyTTL/2, "Resign deletes a key that is left")
	})
}

func TestElectionKey_IsEmptyAfterResign(t *testing.T) {
	eachFormerLeader(t, func(t *testing.T, _ *lockTest, e *concurrency.Election) {
		require.NoError(t, e.Resign(t.Context()))
		require.Empty(t, e.Key())
	})
}

func TestElectionKey_IsEmptyOnlyIfALaterCampaignHasWaited(t *testing.T) {
	eachFormerLeader(t, func(t *testing.T, l *lockTest, e *concurrency.Election) {
		require.Equal(t, context.Canceled, e.Campaign(cancelled(), ""))
		require.NotEmpty(t, e.Key())

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		again := etcdtest.Go(func() error { return e.Campaign(ctx, "") })
		if l.session.Ctx().Err() != nil {
			require.Equal(t, rpctypes.ErrLeaseNotFound, again.Wait(t))
			require.NotEmpty(t, e.Key())
			return
		}

		etcdtest.RequireBlocked(t, again)
		cancel()
		require.Equal(t, context.Canceled, again.Wait(t))
		require.Empty(t, e.Key())
	})
}
