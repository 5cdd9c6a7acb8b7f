package lock

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A session may campaign for millions of names.
func TestUndecided_KeepsNothingOfCampaignsThatHaveEnded(t *testing.T) {
	var u undecided
	txn := joinTxn{key: "election/1"}
	removeFirst, removeSecond := u.add(&lockCall{txn: txn}), u.add(&lockCall{txn: txn})
	removeFirst()
	require.Len(t, u.byKey[txn.key], 1)
	removeSecond()
	require.Empty(t, u.byKey)
}
