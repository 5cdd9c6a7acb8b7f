package api_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// manyErrors is an error that can't be compared, as the lists of some libraries are.
type manyErrors []error

func (manyErrors) Error() string     { return "many errors" }
func (e manyErrors) Unwrap() []error { return e }

func TestErrors_CanBeCompared(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		ctx, locks, m := t.Context(), concurrency.NewLocks(c), concurrency.NewMutex(session(t, c), "mutex")
		defer locks.Close(ctx)
		lose := func(work context.Context, key string) error {
			_, err := c.Delete(ctx, key)
			require.NoError(t, err)
			<-work.Done()
			return manyErrors{errWork}
		}
		for what, fail := range map[string]func() error{
			"Mutex.Do loses": func() error {
				return m.Do(ctx, func(work context.Context) error { return lose(work, m.Key()) })
			},
			"Locks.Do loses": func() error {
				return locks.Do(ctx, "name", func(work context.Context, h *concurrency.Held) error { return lose(work, h.Key()) })
			},
			"the work misses another lock": func() error {
				return locks.Do(ctx, "name", func(context.Context, *concurrency.Held) error {
					return manyErrors{errWork, concurrency.ErrNotAcquired}
				})
			},
		} {
			first, second := fail(), fail()
			require.ErrorIs(t, first, errWork, what)
			require.ErrorIs(t, first, first, what)
			require.Len(t, map[error]bool{first: true, second: true}, 2, what)
		}
	})
}
