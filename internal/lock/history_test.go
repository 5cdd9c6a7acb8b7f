package lock

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHistory(t *testing.T) {
	var h history
	h.add("first", false, true, 10)
	h.add("ours", true, true, 20)
	require.EqualValues(t, 10, h.doubtfulUpTo("first", false, true))
	require.EqualValues(t, 20, h.doubtfulUpTo("another of ours", true, true))
	require.Zero(t, h.doubtfulUpTo("never used", false, false))

	for i := range maxRemembered {
		h.add(strconv.Itoa(i), false, true, 30)
	}
	require.EqualValues(t, 10, h.doubtfulUpTo("first", false, true))
	require.EqualValues(t, 10, h.doubtfulUpTo("first", false, false))
	for i := range 10 * maxRemembered {
		h.add("later "+strconv.Itoa(i), false, true, 40)
	}
	require.LessOrEqual(t, len(h.recent)+len(h.older), 2*maxRemembered)
	require.EqualValues(t, 40, h.doubtfulUpTo("first", false, false))
	require.Zero(t, h.doubtfulUpTo("never used", false, true), "a predecessor may have put it")

	h.rewind(5)
	for _, key := range []string{"first", "later " + strconv.Itoa(10*maxRemembered-1)} {
		require.EqualValues(t, 5, h.doubtfulUpTo(key, false, false))
	}
	require.EqualValues(t, 5, h.doubtfulUpTo("ours", true, false))
}

func TestHistory_UndisclosedLeaseRemembersNoKey(t *testing.T) {
	var h history
	for i := range 100 {
		h.add(strconv.Itoa(i), false, false, 10)
	}
	require.Empty(t, h.recent)
	h.add("later", false, true, 20)
	for _, adopted := range []bool{false, true} {
		require.EqualValues(t, 10, h.doubtfulUpTo("7", false, adopted))
		require.EqualValues(t, 20, h.doubtfulUpTo("later", false, adopted))
	}
	h.rewind(5)
	require.EqualValues(t, 5, h.doubtfulUpTo("7", false, true))
}
