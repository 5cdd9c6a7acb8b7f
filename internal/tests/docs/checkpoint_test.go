package docs

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/tests/docs/writes"
)

func checkpoint(ctx context.Context, e *concurrency.Election, value string) error {
	const key = "checkpoints/cleaner" // must not be below the election's name, where it would count as a candidate
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	resp, err := e.Session().Client().Txn(ctx).If(e.IsLeader()).Then(clientv3.OpPut(key, value)).Commit()
	if err == nil && !resp.Succeeded {
		return concurrency.ErrGuardFailed
	}
	return err
}

func TestCheckpoint_LateWriteIsRejectedInTheNextTerm(t *testing.T) {
	writes.Run(t, "checkpoint", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		faults.DelayNext(time.Hour)

		terms := 0
		err := concurrency.RunLeader(ctx, client, "leader", "", func(ctx context.Context, e *concurrency.Election) error {
			terms++
			if err := checkpoint(ctx, e, strconv.Itoa(terms)); err != nil {
				return err
			}
			require.False(t, faults.Deliver(t))
			stop()
			return nil
		}, concurrency.WithRestart(func(err error) { t.Log(err) }))
		require.ErrorIs(t, err, context.Canceled)
		requireValue(t, client, "checkpoint", "2")
	})
}
