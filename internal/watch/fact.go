package watch

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	v3 "go.etcd.io/etcd/client/v3"
)

// Fact is a statement about the store that one small read can verify.
type Fact struct {
	key, end string // end is "" for a single key
	creation bool   // rev is the oldest create revision, and not the newest mod revision
	rev      int64  // 0: there is no key
	count    int64  // of the keys, unless creation is set
	value    string // "": not compared
}

// maxValue is the size up to which values are compared. A restored store may reuse a revision for
// another value.
const maxValue = 1024

// Exists states that the key exists with that create revision.
func Exists(key string, created int64) Fact { return Fact{key: key, creation: true, rev: created} }

// Oldest states that the oldest key with the prefix has that create revision, or, for 0, that there
// is no such key.
func Oldest(prefix string, created int64) Fact {
	return Fact{key: prefix, end: v3.GetPrefixRangeEnd(prefix), creation: true, rev: created}
}

// Unchanged states that the key has the entry kv, or, for nil, that it does not exist.
func Unchanged(key string, kv *mvccpb.KeyValue) Fact {
	if kv == nil {
		return Fact{key: key}
	}
	f := Fact{key: key, rev: kv.ModRevision, count: 1}
	if len(kv.Value) <= maxValue {
		f.value = string(kv.Value)
	}
	return f
}

// UnchangedRange states that the range still consists of kvs. A put raises its newest mod revision,
// and a deletion without a put lowers its count.
func UnchangedRange(begin, end string, kvs []*mvccpb.KeyValue) Fact {
	f := Fact{key: begin, end: end, count: int64(len(kvs))}
	for _, kv := range kvs {
		f.rev = max(f.rev, kv.ModRevision)
	}
	return f
}

// read returns the operation whose response holds needs.
func (f Fact) read() v3.Op {
	var opts []v3.OpOption
	if f.value == "" {
		opts = append(opts, v3.WithKeysOnly())
	}
	if f.end != "" {
		order := v3.WithSort(v3.SortByModRevision, v3.SortDescend)
		if f.creation {
			order = v3.WithSort(v3.SortByCreateRevision, v3.SortAscend)
		}
		opts = append(opts, v3.WithRange(f.end), order, v3.WithLimit(1))
	}
	return v3.OpGet(f.key, opts...)
}

func (f Fact) holds(resp *pb.RangeResponse) bool {
	if len(resp.Kvs) == 0 {
		return f.rev == 0
	}
	kv := resp.Kvs[0]
	if f.creation {
		return kv.CreateRevision == f.rev
	}
	return kv.ModRevision == f.rev && resp.Count == f.count && string(kv.Value) == f.value
}
