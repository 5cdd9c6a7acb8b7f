package api_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
)

// The names of these keys contain the ID of the adopted lease, but they are somebody else's.
func TestForeignKeys_AreNotTakenForInherited(t *testing.T) {
	t.Parallel()
	name := prefix(t) // all servers in virtual time grant the same lease IDs
	for what, c := range map[string]struct{ name, key string }{
		"a longer lease ID":         {name, name + "/%xa"},
		"a lock below a reader":     {name, name + "/~r/%x/nested/1"},
		"a lock named by the ID":    {name, name + "/%x/1"},
		"data under the empty name": {"", "/data-%x"},
	} {
		t.Run(what, func(t *testing.T) {
			virtualLockTest(t, func(t *testing.T, l *lockTest) {
				lease := granted(t, l.outside, 60)
				foreign, inherited := fmt.Sprintf(c.key, lease), fmt.Sprintf("%s/%x/suffix", c.name, lease)
				l.put(t, foreign, granted(t, l.outside, 60))
				l.put(t, inherited, lease)

				heir := session(t, l.client, concurrency.WithLease(lease))
				startBlocked(t, t.Context(), concurrency.NewMutex(heir, c.name).Lock)
				require.False(t, l.exists(t, inherited))
				require.True(t, l.exists(t, foreign))
			})
		})
	}
}

// Two clients of one process are on a lease. Only one of them has adopted it.
func TestForeignKeys_OfAnotherClientOfTheProcessStay(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		name, heir := prefix(t), session(t, l.outside, concurrency.WithLease(l.session.Lease()))
		for holder, other := range map[*concurrency.Session]*concurrency.Session{l.session: heir, heir: l.session} {
			m := concurrency.NewMutex(holder, name)
			require.NoError(t, m.Lock(t.Context()))
			require.ErrorIs(t, concurrency.NewRWMutex(other, name).TryRLock(t.Context()), concurrency.ErrLocked)
			require.True(t, l.owns(t, m))
			require.NoError(t, m.Unlock(t.Context()))
		}
	})
}
