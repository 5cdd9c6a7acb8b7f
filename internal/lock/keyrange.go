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

// read returns the operation that reads the range, see [keyRange.upTo].
func (r keyRange) read(rev int64) v3.Op {
	if rev == 0 && r.newest == maxKnown+1 {
		return withRange(getNewest, r.from, r.end)
	}
	return v3.OpGet(r.from, r.upTo(rev)...)
}

// The operations of a free lock are copied from these. Building them from options takes several large
// allocations each.
var (
	getKey    = v3.OpGet("")
	getNewest = v3.OpGet("", keyRange{end: "0", newest: maxKnown + 1}.upTo(0)...)
	getOldest = v3.OpGet("", append(v3.WithFirstCreate(), v3.WithKeysOnly())...)
)

// withRange returns the operation for the range from key to end, or for the key alone if end is empty.
func withRange(op v3.Op, key, end string) v3.Op {
	op.WithKeyBytes([]byte(key))
	if end != "" {
		op.WithRangeBytes([]byte(end))
	}
	return op
}

// noneNewerThan is true in a transaction if no ticket in the range is newer than rev.
func (r keyRange) noneNewerThan(rev int64) v3.Cmp {
	return v3.Compare(v3.CreateRevision(r.from), "<", rev+1).WithRange(r.end)
}

// reads returns the operations that read the ranges.
func reads(ranges []keyRange, rev int64) (ops []v3.Op) {
	for _, r := range ranges {
		ops = append(ops, r.read(rev))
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
