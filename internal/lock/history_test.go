package lock

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHistory(t *testing.T) {
	var h history
	h.add("first", false, 10)
	h.add("ours", true, 20)
	require.EqualValues(t, 10, h.doubtfulUpTo("first", false, true))
	require.EqualValues(t, 20, h.doubtfulUpTo("another of ours", true, true))
	require.Zero(t, h.doubtfulUpTo("never used", false, false))

	for i := range maxRemembered {
		h.add(strconv.Itoa(i), false, 30)
	}
	require.EqualValues(t, 10, h.doubtfulUpTo("first", false, true))
	for i := range 10 * maxRemembered {
		h.add("later "+strconv.Itoa(i), false, 40)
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
