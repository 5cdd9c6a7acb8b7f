package docs

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
)

// doWithPermit is that of ExampleLocks_Do_withPermit.
func doWithPermit(ctx context.Context, locks *concurrency.Locks, order string,
	work func(context.Context, *concurrency.Held) error,
) error {
	wait := concurrency.MaxWait(time.Second) // for each of the two
	var inner error
	err := locks.Do(ctx, concurrency.Name("locks", "orders", order), func(ctx context.Context, held *concurrency.Held) error {
		inner = locks.Do(ctx, "locks/warehouse", func(ctx context.Context, _ *concurrency.Held) error {
			return work(ctx, held) // ctx is canceled if either is lost; the lock's token fences writes
		}, concurrency.Permits(5), wait)
		return inner
	}, wait)
	if errors.Is(inner, concurrency.ErrNotAcquired) {
		return inner // unlike err, the inner error says that the work didn't run
	}
	return err
}

func TestDoWithPermit_SaysWhetherWorkHasRun(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		locks := concurrency.NewLocks(client)
		defer locks.Close(t.Context())
		runs := 0
		work := func(context.Context, *concurrency.Held) error {
			runs++
			return nil
		}
		require.NoError(t, doWithPermit(t.Context(), locks, "42", work))

		for range 5 {
			held, err := locks.Acquire(t.Context(), "locks/warehouse", concurrency.Permits(5))
			require.NoError(t, err)
			defer held.Release(t.Context())
		}
		require.ErrorIs(t, doWithPermit(t.Context(), locks, "42", work), concurrency.ErrNotAcquired)
		require.Equal(t, 1, runs)
	})
}
