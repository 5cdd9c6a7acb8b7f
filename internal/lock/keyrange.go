package lock

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	v3 "go.etcd.io/etcd/client/v3"
)

// A keyRange is a part of a queue, of which the newest tickets are read.
type keyRange struct {
	from, end string // the end is exclusive; "" for the single key from
	newest    int    // how many tickets; 0 for all
}

// upTo selects the tickets that are no newer than rev, the newest first. If rev is 0, it selects
// from all tickets.
func (r keyRange) upTo(rev int64) []v3.OpOption {
	if r.end == "" {
		return []v3.OpOption{v3.WithKeysOnly()}
	}
	return []v3.OpOption{
		v3.WithRange(r.end), v3.WithKeysOnly(), v3.WithMaxCreateRev(rev), v3.WithLimit(int64(r.newest)),
		v3.WithSort(v3.SortByCreateRevision, v3.SortDescend),
	}
}

// reads returns the operations that read the ranges.
func reads(ranges []keyRange, rev int64) (ops []v3.Op) {
	for _, r := range ranges {
		ops = append(ops, v3.OpGet(r.from, r.upTo(rev)...))
	}
	return ops
}

// keysOf returns the keys that each operation of a transaction has read.
func keysOf(responses []*pb.ResponseOp) (read [][]*mvccpb.KeyValue) {
	for _, resp := range responses {
		read = append(read, resp.GetResponseRange().GetKvs())
	}
	return read
}
