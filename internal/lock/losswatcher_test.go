package lock

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/lease"
)

// A goroutine looks at a context after another handle has released the ticket, but before anybody
// has canceled the context.
func TestLossWatcher_ErrLooksAtTheTicket(t *testing.T) {
	l, err := lease.Open(t.Context(), etcdtest.New(t).Client(t), lease.Config{TTL: 60, Ctx: t.Context()})
	require.NoError(t, err)
	defer l.Orphan()
	m := NewMutex(new(NewSession(l, "")), "lock")
	require.ErrorIs(t, m.Do(t.Context(), func(work context.Context) error {
		owned := m.Ctx()
		require.NoError(t, owned.Err())
		require.NoError(t, work.Err())
		m.hold.ref.heldTicket.end()
		for _, ctx := range []context.Context{work, owned} {
			require.Error(t, ctx.Err())
			require.Equal(t, ErrKeyDeleted, context.Cause(ctx))
		}
		return nil
	}), ErrKeyDeleted)
}
