package api_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
)

// Two appends to a slice with spare capacity overwrite each other.
func assertNoSpareCapacity[E any](t *testing.T, what string, s []E) {
	t.Helper()
	assert.NotEmpty(t, s, what)
	assert.Equal(t, len(s), cap(s), what)
}

func TestSlices_OfLocksHaveNoSpareCapacity(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(t *testing.T) {
		var traced []string
		trace := &concurrency.Trace{Acquired: func(e concurrency.LineEvent) { traced = e.Names() }}
		c := client(t)

		// Append and Clone round up 17 elements, but not every smaller number.
		var names []string
		for _, letter := range "abcdefghijklmnopq" {
			names = append(names, "locks/"+string(letter))
		}
		m := concurrency.NewMultiMutex(session(t, c, concurrency.WithTrace(trace)), names...)
		require.NoError(t, m.Lock(t.Context()))
		lines, err := concurrency.InspectPrefix(t.Context(), c, "locks/")
		require.NoError(t, err)

		assertNoSpareCapacity(t, "IsOwner", m.IsOwner())
		assertNoSpareCapacity(t, "Keys", m.Keys())
		assertNoSpareCapacity(t, "Names", traced)
		assertNoSpareCapacity(t, "InspectPrefix", lines)
		assertNoSpareCapacity(t, "Participants", lines[0].Participants)
	})
}

func TestSlices_OfTransactionsHaveNoSpareCapacity(t *testing.T) {
	t.Parallel()
	virtualSTMTest(t, func(t *testing.T, s *stmFixture) {
		var conflicts []string
		trace := &concurrency.Trace{Attempt: func(a concurrency.Attempt) { conflicts = a.Keys }}
		s.put(t, "a", "1", "b", "1", "c", "1")

		_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
			assertNoSpareCapacity(t, "Range", stm.Range(s.key("a"), s.key("d")))
			s.put(t, "a", "2", "b", "2", "c", "2")
			stm.Put(s.key("d"), "1")
			return nil
		}, concurrency.WithMaxAttempts(1), concurrency.WithSTMTrace(trace))
		require.ErrorIs(t, err, concurrency.ErrConflict)
		assertNoSpareCapacity(t, "Attempt.Keys", conflicts)
	})
}
