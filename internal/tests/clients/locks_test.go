//go:build check

package clients

import (
	"context"
	"errors"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
)

func (f fixture) locks(t *testing.T) *concurrency.Locks {
	locks := concurrency.NewLocks(f.client)
	t.Cleanup(func() { require.NoError(t, locks.Close(context.Background())) })
	return locks
}

func TestLocks_BatchesAndExcludes(t *testing.T) {
	eachClient(t, func(t *testing.T, f fixture) {
		const names, callers = 200, 800
		processes := []*concurrency.Locks{f.locks(t), f.locks(t)}
		var lastToken [names]atomic.Int64
		var busy [names]atomic.Bool
		concurrently(t, callers, func(i int) error {
			n := i / (callers / names)
			name := concurrency.Name("orders", strconv.Itoa(n))
			return processes[i%2].Do(f.ctx, name, func(ctx context.Context, held *concurrency.Held) error {
				assert.False(t, busy[n].Swap(true), "two holders")
				defer busy[n].Store(false)
				assert.Less(t, lastToken[n].Swap(held.Token()), held.Token())
				resp, err := f.client.Txn(ctx).If(held.IsOwner()).Commit()
				assert.True(t, err == nil && resp.Succeeded)
				return err
			})
		})
		f.waitForKeys(t, "orders", 0)
		resp, err := f.client.Get(f.ctx, "orders")
		require.NoError(t, err)
		require.Less(t, resp.Header.Revision, int64(2*callers), "no requests were batched")
	})
}

func TestLocks_SharedAndPermits(t *testing.T) {
	eachClient(t, func(t *testing.T, f fixture) {
		for _, opt := range []concurrency.LockOption{concurrency.Shared(), concurrency.Permits(2)} {
			first, err := f.locks(t).Acquire(f.ctx, "lock", opt)
			require.NoError(t, err)
			second, err := f.locks(t).Acquire(f.ctx, "lock", opt)
			require.NoError(t, err)
			// The result is ErrUnavailable if the machine stalls for the second that etcd gets to respond.
			writer := f.locks(t)
			for err = concurrency.ErrUnavailable; errors.Is(err, concurrency.ErrUnavailable) && f.ctx.Err() == nil; {
				_, err = writer.Acquire(f.ctx, "lock", concurrency.MaxWait(0))
			}
			assert.ErrorIs(t, err, concurrency.ErrLocked)
			require.NoError(t, first.Release(f.ctx))
			require.NoError(t, second.Release(f.ctx))
		}
	})
}
