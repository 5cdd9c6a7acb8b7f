package docs

import (
	"context"
	"errors"
	"os"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/tests/docs/writes"
)

// The lines between "recipe" and "end" are those of transactions.md.

func transferOnce(stm concurrency.STM, id string) error { return applyOnce(stm, id, increment) }

func applyOnce(stm concurrency.STM, id string, apply func(concurrency.STM) error) error {
	// recipe
	if stm.Get("transfers/"+id) != "" {
		return nil // an earlier commit was applied
	}
	stm.Put("transfers/"+id, "done")
	// end
	return apply(stm)
}

func underALock(
	ctx context.Context, client *clientv3.Client, locks *concurrency.Locks, name string, apply func(concurrency.STM) error,
) (error, error) {
	// recipe
	var committed error
	err := locks.Do(ctx, name, func(ctx context.Context, held *concurrency.Held) error {
		_, committed = concurrency.NewSTM(client, apply, // your func(concurrency.STM) error
			concurrency.WithGuard(held.IsOwner()), // one for each lock that you hold
			concurrency.WithAbortContext(ctx))     // stops waiting when the lock is lost
		return committed
	})
	// end
	return committed, err
}

var errTooMany = errors.New("too many bookings")

func book(stm concurrency.STM, customer, id string) error {
	// recipe
	prefix := concurrency.Name("bookings", customer) + "/"
	if len(stm.Range(prefix, clientv3.GetPrefixRangeEnd(prefix))) >= 4 {
		return errTooMany
	}
	stm.Put(concurrency.Name("bookings", customer, id), "")
	// end
	return nil
}

// giveWay is a short transaction that waits for a long one, as transactions.md describes.
func giveWay(client *clientv3.Client) (err error) {
	begin, end := "locks/sum/", clientv3.GetPrefixRangeEnd("locks/sum/")
	_, err = concurrency.NewSTM(client, func(stm concurrency.STM) error {
		if len(stm.Range(begin, end)) > 0 {
			stm.Retry() // the long transaction goes first
		}
		return increment(stm)
	}, concurrency.WithPrefetchRange(begin, end)) // saves a request
	return err
}

func increment(stm concurrency.STM) error {
	n, _ := strconv.Atoi(stm.Get("count"))
	stm.Put("count", strconv.Itoa(n+1))
	return nil
}

// attempt runs a transaction with a timeout.
func attempt(t *testing.T, client *clientv3.Client, apply func(concurrency.STM) error) error {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	_, err := concurrency.NewSTM(client, apply, concurrency.WithAbortContext(ctx))
	return err
}

func TestTransactionRecipes_AreOnThePage(t *testing.T) {
	source, err := os.ReadFile("transactions_test.go")
	require.NoError(t, err)
	recipes := regexp.MustCompile(`(?ms)^\t// recipe\n(.*?)^\t// end$`).FindAllSubmatch(source, -1)
	require.NotEmpty(t, recipes)
	for _, recipe := range recipes {
		requireOnPage(t, "transactions.md", outdent(string(recipe[1])))
	}
}

func TestTransferOnce_WithALateCommit(t *testing.T) {
	for _, beforeTheRetry := range []bool{true, false} {
		writes.Run(t, "transfers/", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
			transfer := func(stm concurrency.STM) error { return transferOnce(stm, "1") }
			faults.DelayNext(time.Hour)
			require.ErrorIs(t, attempt(t, client, transfer), concurrency.ErrCommitUnknown)
			if beforeTheRetry {
				require.True(t, faults.Deliver(t))
			}
			require.NoError(t, attempt(t, client, transfer))
			if !beforeTheRetry {
				require.False(t, faults.Deliver(t))
			}
			requireValue(t, client, "count", "1")
		})
	}
}

func TestTransferOnce_RefusalLeavesNoID(t *testing.T) {
	writes.Run(t, "count", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		faults.Refuse()
		for range 2 { // the second would report success if the first had left its ID
			err := attempt(t, client, func(stm concurrency.STM) error { return transferOnce(stm, "1") })
			require.Equal(t, rpctypes.ErrPermissionDenied, err)
		}
	})
}

func TestGiveWay_LateCommitDoesNotDisturbTheLongTransaction(t *testing.T) {
	writes.Run(t, "count", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		locks := concurrency.NewLocks(client)
		defer locks.Close(context.Background())
		faults.DelayNext(time.Second)
		require.ErrorIs(t, giveWay(client), concurrency.ErrCommitUnknown)
		require.NoError(t, locks.Do(t.Context(), "locks/sum", func(context.Context, *concurrency.Held) error {
			require.False(t, faults.Deliver(t))
			return nil
		}))

		faults.Refuse()
		require.Equal(t, rpctypes.ErrPermissionDenied, giveWay(client))
		require.Empty(t, etcdtest.Keys(t, client, "count"))
	})
}

func TestUnderALock_ShutdownAndRefusal(t *testing.T) {
	writes.Run(t, "count", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		locks := concurrency.NewLocks(client)
		defer locks.Close(context.Background())
		ctx, shutDown := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, shutDown)
		faults.DelayNext(time.Hour)
		committed, _ := underALock(ctx, client, locks, "lock", increment)
		require.ErrorIs(t, committed, concurrency.ErrCommitUnknown)
		etcdtest.WaitKeys(t, client, "lock/", 0)
		require.False(t, faults.Deliver(t))

		faults.Refuse()
		committed, err := underALock(t.Context(), client, locks, "lock", increment)
		require.Equal(t, rpctypes.ErrPermissionDenied, committed)
		require.NotErrorIs(t, err, concurrency.ErrNotAcquired)
	})
}

func TestBook_LateCommitDoesNotOverbook(t *testing.T) {
	writes.Run(t, "bookings/", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		try := func(customer, id string) error {
			return attempt(t, client, func(stm concurrency.STM) error { return book(stm, customer, id) })
		}
		for _, id := range []string{"1", "2", "3"} {
			require.NoError(t, try("ann", id))
		}
		faults.DelayNext(time.Hour)
		require.ErrorIs(t, try("ann", "4"), concurrency.ErrCommitUnknown)
		require.NoError(t, try("ann", "5"))
		require.False(t, faults.Deliver(t))
		require.ErrorIs(t, try("ann", "6"), errTooMany)

		faults.Refuse()
		require.Equal(t, rpctypes.ErrPermissionDenied, try("bob", "7"))
	})
}

func requireValue(t *testing.T, client *clientv3.Client, key, want string) {
	t.Helper()
	kvs := etcdtest.Keys(t, client, key)
	require.Len(t, kvs, 1)
	require.Equal(t, want, string(kvs[0].Value))
}
