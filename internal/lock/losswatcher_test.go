package lock

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/lease"
)

func openSession(t *testing.T) *Session {
	l, err := lease.Open(t.Context(), etcdtest.New(t).Client(t), lease.Config{TTL: 60, Ctx: t.Context()})
	require.NoError(t, err)
	t.Cleanup(l.Orphan)
	return NewSession(l, "")
}

// isDone reports whether ctx has been canceled. Err would cancel it if that is due.
func isDone(ctx context.Context) bool {
	select {
	case <-ctx.Done():
		return true
	default:
		return false
	}
}

// A goroutine looks at a context after another handle has released the ticket, but before anybody
// has canceled the context.
func TestLossWatcher_ErrLooksAtTheTicket(t *testing.T) {
	m := NewMutex(new(openSession(t).Lineage()), "lock")
	require.ErrorIs(t, m.Do(t.Context(), func(work context.Context) error {
		owned := m.Ctx()
		require.NoError(t, owned.Err())
		require.NoError(t, work.Err())
		m.hold.ref.ended.Store(true)
		for _, ctx := range []context.Context{work, owned} {
			require.Error(t, ctx.Err())
			require.Equal(t, ErrKeyDeleted, context.Cause(ctx))
		}
		return nil
	}), ErrKeyDeleted)
}

// The ticket ends after a handle has looked at it, but before its watcher is on the ticket's list.
func TestLossWatcher_OfATicketThatHasJustEnded(t *testing.T) {
	ended := &heldTicket{}
	ended.end()
	w := newParticipant(openSession(t), "lock").watchForLoss(ended, nil, 0)
	defer w.stop(ErrLockReleased)
	require.True(t, isDone(w.ctx))
}

func TestLossWatcher_ContextsEndBeforeTheDeletion(t *testing.T) {
	s := openSession(t)

	t.Run("OtherHandle", func(t *testing.T) {
		first, second := NewMutex(new(s.Lineage()), "shared"), NewMutex(new(s.Lineage()), "shared")
		require.NoError(t, first.Lock(t.Context()))
		require.NoError(t, second.Lock(t.Context()))
		owned := second.Ctx()
		work, end := owned.ForWork(t.Context())
		defer end(ErrLockReleased)

		_, v := s.dropRef(first.hold.ref, false)
		require.True(t, isDone(work))
		require.True(t, isDone(owned))
		require.Equal(t, mustDelete, v)
		require.Equal(t, ErrKeyDeleted, context.Cause(owned))
	})

	// Once a watcher is off the ticket's list, the release of another handle may overtake that of its own.
	t.Run("ReleasingHandle", func(t *testing.T) {
		m := NewMutex(new(s.Lineage()), "released")
		require.NoError(t, m.Lock(t.Context()))
		owned := m.Ctx()

		table := s.table
		table.mu.Lock() // keeps the watcher on the list
		defer table.mu.Unlock()
		go m.beginRelease(m.hold.ref)
		etcdtest.Eventually(t, func() bool { return isDone(owned) }, "the end of the context")
	})
}

// lockedContext is a context of a program that guards its values with a mutex.
type lockedContext struct {
	context.Context
	sync.Mutex
}

func (c *lockedContext) Value(key any) any {
	c.Lock()
	defer c.Unlock()
	return c.Context.Value(key)
}

func TestLossWatcher_EndWaitsForNoSession(t *testing.T) {
	program := &lockedContext{Context: t.Context()}
	l, err := lease.Open(t.Context(), etcdtest.New(t).Client(t), lease.Config{TTL: 60, Ctx: program})
	require.NoError(t, err)
	m := NewMutex(new(NewSession(l, "").Lineage()), "lock")
	require.NoError(t, m.Lock(t.Context()))
	owned := m.Ctx()

	program.Lock() // keeps the end of the session in progress
	defer program.Unlock()
	go l.Orphan()
	<-owned.Done()

	ending := etcdtest.Go(func() error {
		table := m.participant().table()
		table.mu.Lock()
		defer table.mu.Unlock()
		m.hold.ref.end()
		return nil
	})
	require.NoError(t, ending.Wait(t))
}
