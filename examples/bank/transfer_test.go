//go:build check

package main

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/examples/internal/service"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// Nothing cancels the context here, so only the tokens can stop the transfer.
func TestTransfer_RefusedWriteChangesNoBalance(t *testing.T) {
	db, _ := startBank(t)
	for contested, ids := range [][]string{{"ann", "bob"}, {"cy", "di"}} {
		openAccounts(t, db, 100, ids...)
		successorReads := func(ctx context.Context) error {
			_, err := account{ids[contested], 2}.read(ctx, db)
			return err
		}

		b := bank{db: db, checkForFraud: successorReads}
		require.ErrorIs(t, b.move(t.Context(), account{ids[0], 1}, account{ids[1], 1}, 3), errFenced)
		require.Equal(t, []int{100, 100}, balances(t, db, ids...))
	}
}

// Both accounts become free at once. If each transfer waited for its source, it would then hold what the other needs.
func TestTransfer_OppositeOnesDoNotDeadlock(t *testing.T) {
	db, _ := startBank(t)
	openAccounts(t, db, 100, "ann", "bob")
	etcd := etcdtest.New(t)
	client := etcd.Client(t)
	blocker, err := concurrency.NewSession(client)
	require.NoError(t, err)
	defer blocker.Close()
	require.NoError(t, concurrency.NewMultiMutex(blocker, "locks/accounts/ann", "locks/accounts/bob").Lock(t.Context()))

	start := func(from, to string, amount int64) *etcdtest.Call {
		b := bank{db, concurrency.NewLocks(etcd.Client(t)), checkForFraud}
		t.Cleanup(func() { service.Close(b.locks) })
		return etcdtest.Go(func() error { return b.transfer(t.Context(), from, to, amount) })
	}
	there, back := start("ann", "bob", 10), start("bob", "ann", 3)
	etcdtest.WaitKeys(t, client, "locks/accounts/", 4)
	require.NoError(t, blocker.Close())

	require.NoError(t, there.Wait(t))
	require.NoError(t, back.Wait(t))
	require.Equal(t, []int{93, 107}, balances(t, db, "ann", "bob"))
}
