package lock

import (
	"testing"

	"github.com/stretchr/testify/require"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/rawclient"
)

// What is sent is decided without a client: the same session and name always give
// the same transaction.
func TestJoinTransaction(t *testing.T) {
	p := newParticipant(&Session{id: 0xcafe, hexID: "cafe"}, "name")
	require.Equal(t, "name/cafe", p.key())
	require.Equal(t, p.joinWithKeys(p.ownKeys(), "v"), p.joinWithKeys(p.ownKeys(), "v"))

	join := p.joinWithKeys(p.ownKeys(), "v")
	require.Equal(t, []v3.Cmp{v3.Compare(v3.CreateRevision("name/cafe"), "=", 0)}, join.conditions())
	read, put := rawclient.Ops(join.then())[0], rawclient.Ops(join.then())[1]
	require.True(t, put.IsPut())
	require.Equal(t, "name/cafe", string(put.KeyBytes()))
	require.Equal(t, "v", string(put.ValueBytes()))
	require.True(t, read.IsGet())
	require.False(t, read.IsSerializable())
	own := join.otherwise()[0]
	require.True(t, own.IsGet(), "a join that finds the key writes nothing")
	require.Equal(t, "name/cafe", string(own.KeyBytes()))
	require.Empty(t, own.RangeBytes())
	for _, op := range append(join.otherwise()[1:], read) {
		require.True(t, op.IsGet(), "a join that finds the key writes nothing")
		require.True(t, op.IsKeysOnly())
		require.Equal(t, "name/", string(op.KeyBytes()))
		require.Equal(t, v3.GetPrefixRangeEnd("name/"), string(op.RangeBytes()))
	}

	try := join
	try.onlyIfFree = true
	require.Equal(t, []v3.Cmp{v3.Compare(v3.CreateRevision("name/"), "<", int64(1)).WithPrefix()}, try.conditions())
	require.Equal(t, rawclient.Ops(join.then()), rawclient.Ops(try.then()))
	require.Equal(t, join.otherwise(), try.otherwise())
}
