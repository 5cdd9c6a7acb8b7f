package bench

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
)

func init() {
	locksDo = []locker{{"Locks.Do", connectLocks}}
	holders["Locks"] = holdLocks
}

func newLocks(b *testing.B, c cluster) *concurrency.Locks {
	locks := concurrency.NewLocks(c.client(b))
	b.Cleanup(func() { require.NoError(b, locks.Close(context.Background())) })
	return locks
}

func connectLocks(b *testing.B, c cluster) lockFunc {
	locks := newLocks(b, c)
	return func(ctx context.Context, name string, work func()) error {
		return locks.Do(ctx, name, func(context.Context, *concurrency.Held) error { work(); return nil })
	}
}

func holdLocks(b *testing.B, c cluster) acquireFunc {
	locks := newLocks(b, c)
	return func(name string) (context.Context, func(context.Context) error) {
		held, err := locks.Acquire(b.Context(), name)
		require.NoError(b, err)
		return held.Ctx(), held.Release
	}
}
