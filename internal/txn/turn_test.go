package txn

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	v3 "go.etcd.io/etcd/client/v3"
)

func stateAt(rev int64, keys ...string) snapshot {
	s := snapshot{header: &pb.ResponseHeader{Revision: rev}, known: newCache()}
	for _, key := range keys {
		s.known.keys[key] = &mvccpb.KeyValue{Key: []byte(key), Value: []byte("old"), ModRevision: rev, CreateRevision: 2, Version: 3}
	}
	return s
}

func TestResult(t *testing.T) {
	a := &Attempt{reads: stateAt(5, "read", "put", "deleted", "renewed").known}
	a.reads.keys["missing"] = nil
	a.Put("put", "new")
	a.Del("deleted")
	a.Put("renewed", "", v3.WithIgnoreValue()) // keeps a value that was not read
	a.Put("blind", "new")
	left := a.result(&v3.TxnResponse{Header: &pb.ResponseHeader{Revision: 9}})

	require.EqualValues(t, 9, left.header.Revision)
	require.Equal(t, a.reads.keys["read"], left.known.keys["read"])
	require.Equal(t, &mvccpb.KeyValue{
		Key: []byte("put"), Value: []byte("new"), CreateRevision: 2, ModRevision: 9, Version: 4,
	}, left.known.keys["put"])
	for _, key := range []string{"deleted", "missing"} {
		kv, known := left.known.keys[key]
		require.True(t, known, key)
		require.Nil(t, kv, key)
	}
	for _, key := range []string{"renewed", "blind"} { // not all of them is known
		require.NotContains(t, left.known.keys, key)
	}
	require.NotNil(t, a.reads.keys["deleted"], "the read set is the attempt's own")
}

func TestResultOfRanges(t *testing.T) {
	a := &Attempt{reads: stateAt(5, "single").known}
	seen := stateAt(5, "a", "b", "c").known.keys
	a.reads.insert(span{Interval{"a", "d"}, 5, []*mvccpb.KeyValue{seen["a"], seen["b"], seen["c"]}})
	a.Put("a", "new")
	a.DelRange("b", "d")
	a.Put("c", "new")
	a.Put("bb", "created")
	left := a.result(&v3.TxnResponse{Header: &pb.ResponseHeader{Revision: 9}}).known.keys
	require.Len(t, left, 5)
	require.NotNil(t, left["single"])
	require.Nil(t, left["b"])
	for key, create := range map[string]int64{"a": 2, "c": 2, "bb": 9} {
		require.EqualValues(t, 9, left[key].GetModRevision(), key)
		require.Equal(t, create, left[key].GetCreateRevision(), key)
	}
}

func TestOutdatedBy(t *testing.T) {
	read := stateAt(5, "k")
	read.known.insert(span{Interval{"r", "t"}, 5, []*mvccpb.KeyValue{stateAt(5, "s").known.keys["s"]}})
	for name, c := range map[string]struct {
		latest snapshot
		want   bool
	}{
		"nothing":                  {snapshot{}, false},
		"changed since":            {stateAt(7, "k"), true},
		"another key changed":      {stateAt(7, "other"), false},
		"unchanged since":          {snapshot{stateAt(7).header, read.known}, false},
		"older than what was read": {stateAt(3, "k"), false},
		"in a range, new":          {stateAt(7, "r"), true},
		"in a range, changed":      {stateAt(7, "s"), true},
		"behind the range":         {stateAt(7, "t"), false},
	} {
		a := &Attempt{header: read.header, reads: read.known}
		require.Equal(t, c.want, a.outdatedBy(c.latest), name)
	}
	require.False(t, (&Attempt{}).outdatedBy(stateAt(7, "k")), "nothing was read")
}

// Transactions contend for keys that they read, check and write.
func TestContended(t *testing.T) {
	for _, l := range levels {
		a := &Attempt{options: Options{Level: l.Level}, reads: stateAt(5, "read", "both").known}
		a.Put("both", "")
		a.Put("written", "")
		want := []Interval{{begin: "both"}}
		if l.Level == ReadCommitted {
			want = nil
		}
		require.Equal(t, want, a.contended())
	}
}
