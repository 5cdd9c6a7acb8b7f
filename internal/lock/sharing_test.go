package lock

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/rawclient"
)

// Calls share a request only if their prefixes don't overlap. Two joins of one queue in a request would get the same revision,
// and neither would wait for the other.
func TestCall_ThatJoinsClaimsItsWholeQueue(t *testing.T) {
	p := newParticipant(openSession(t), "lock")
	put, deletion := rawclient.Op{Kind: rawclient.Put, Key: "lock/new"}, rawclient.Op{Kind: rawclient.Delete, Key: "lock/old"}
	for name, ops := range map[string][]rawclient.Op{"short join": {put}, "hand-over": {deletion, put}} {
		require.Equal(t, "lock/", p.call(ops).Prefix, name)
	}
}
