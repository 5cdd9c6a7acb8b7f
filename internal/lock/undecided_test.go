package lock

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A session may campaign for millions of names.
func TestUndecided_KeepsNothingOfCampaignsThatHaveEnded(t *testing.T) {
	var u undecided
	call := &lockCall{txn: joinTxn{key: "election/1"}}
	removeFirst, removeSecond := u.add(nil, call), u.add(nil, call)
	removeFirst()
	require.Len(t, u.byKey[call.txn.key], 1)
	removeSecond()
	require.Empty(t, u.byKey)
}
