package docs

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/tests/docs/writes"
)

// outage is longer than the TTL of any recipe.
const outage = 100 * time.Second

// TestRecipes_PausedHolder pauses each recipe as it sends its write, until its lease has expired. The write arrives when a
// successor holds the name, but has not written yet, so that no conflict can stop it.
func TestRecipes_PausedHolder(t *testing.T) {
	save := func(ctx context.Context, e *concurrency.Election) error { return retryCheckpoint(ctx, e, "late") }

	for _, r := range []struct {
		name, holds, writes string
		run                 func(context.Context, *clientv3.Client) error
		want                error // those that campaign again end only with their context
	}{
		{"checkpoint", "leader", "checkpoints/", func(ctx context.Context, client *clientv3.Client) error {
			return concurrency.RunLeader(ctx, client, "leader", "", func(ctx context.Context, e *concurrency.Election) error {
				return checkpoint(ctx, e, "late")
			}, concurrency.WithRestart(func(error) {}))
		}, context.Canceled},

		{"retryCheckpoint", "leader", "checkpoints/", func(ctx context.Context, client *clientv3.Client) error {
			return concurrency.RunLeader(ctx, client, "leader", "", save)
		}, context.Canceled},

		{"underALock", "lock", "count", func(ctx context.Context, client *clientv3.Client) error {
			locks := concurrency.NewLocks(client)
			defer locks.Close(ctx)
			_, err := underALock(ctx, client, locks, "lock", increment)
			return err
		}, concurrency.ErrLockLost},

		{"doWithPermit", "locks/orders/42", "count", func(ctx context.Context, client *clientv3.Client) error {
			locks := concurrency.NewLocks(client)
			defer locks.Close(ctx)
			return doWithPermit(ctx, locks, "42", func(ctx context.Context, held *concurrency.Held) error {
				_, err := concurrency.NewSTM(client, increment, concurrency.WithGuard(held.IsOwner()), concurrency.WithAbortContext(ctx))
				return err
			})
		}, concurrency.ErrLockLost},
	} {
		t.Run(r.name, func(t *testing.T) {
			writes.RunScene(t, r.writes, func(t *testing.T, s writes.Scene) {
				s.Faults.DelayNext(time.Hour)
				ctx, shutDown := context.WithCancel(t.Context())
				defer shutDown()
				former := etcdtest.Go(func() error { return r.run(ctx, s.Client) })
				etcdtest.Eventually(t, func() bool { return s.Faults.Count() > 0 }, "the write")
				s.Network.Stall(outage)

				session, err := concurrency.NewSession(s.Other)
				require.NoError(t, err)
				defer session.Close()
				successor := concurrency.NewMutex(session, r.holds) // an election has the same queue
				require.NoError(t, successor.Lock(t.Context()))

				time.Sleep(outage)
				assert.False(t, s.Faults.Deliver(t), "the write of a former holder was applied")
				shutDown()
				require.ErrorIs(t, former.Wait(t), r.want)
				require.Empty(t, etcdtest.Keys(t, s.Other, r.writes))
				require.Equal(t, successor.Key(), string(etcdtest.WaitKeys(t, s.Other, r.holds+"/", 1)[0].Key))
			})
		})
	}
}

func TestGiveWay_PausedHolderDelaysOnlyForItsTTL(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, network := etcd.Client()
		locks := concurrency.NewLocks(client, concurrency.WithTTL(30))
		defer locks.Close(t.Context())
		long, err := locks.Acquire(t.Context(), "locks/sum")
		require.NoError(t, err)
		defer long.Release(t.Context())
		network.Stall(outage)

		other, _ := etcd.Client()
		began := time.Now()
		require.NoError(t, giveWay(other))
		require.WithinDuration(t, began.Add(30*time.Second), time.Now(), time.Second)
	})
}
