package workload

import (
	"path"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// Requests counts the answered requests that only a busy program sends, to show that a run has covered them.
type Requests struct {
	Batches    int // requests that join or release for several calls
	Batched    int // joins and releases in them
	MutexJoins int // of those, the joins of a Mutex or a LocalMutex
	ShortJoins int // alone or in a batch
}

func (r *Requests) add(o Requests) {
	r.Batches += o.Batches
	r.Batched += o.Batched
	r.MutexJoins += o.MutexJoins
	r.ShortJoins += o.ShortJoins
}

func (r *Requests) count(txn *pb.TxnRequest) {
	keys := slices.DeleteFunc(written(txn), func(key string) bool { return !strings.HasPrefix(key, queues) })
	if len(keys) > 1 && !ofMultiMutex(keys) {
		r.Batches++
		r.Batched += len(keys)
		for _, op := range txn.Success {
			if put := op.GetRequestPut(); put != nil && history.LifeOf(string(put.Key)).Number == "" {
				r.MutexJoins++
			}
		}
	}
	for _, c := range txn.Compare {
		empty := len(c.RangeEnd) > 0 && c.Target == pb.Compare_CREATE && c.Result == pb.Compare_EQUAL && c.GetCreateRevision() == 0
		if empty && slices.ContainsFunc(txn.Success, func(op *pb.RequestOp) bool {
			key := string(op.GetRequestPut().GetKey())
			return string(c.Key) <= key && key < string(c.RangeEnd)
		}) {
			r.ShortJoins++
		}
	}
}

// ofMultiMutex reports whether the keys look like those of one MultiMutex: they have the same number, and belong to
// locks that are not nested.
func ofMultiMutex(keys []string) bool {
	return !slices.ContainsFunc(keys, func(key string) bool {
		return !strings.HasPrefix(key, locks) || strings.Contains(key, history.Nested) || path.Base(key) != path.Base(keys[0])
	})
}

// written returns the keys that a request puts or deletes if its comparisons are true.
func written(txn *pb.TxnRequest) (keys []string) {
	for _, op := range txn.Success {
		if put := op.GetRequestPut(); put != nil {
			keys = append(keys, string(put.Key))
		} else if del := op.GetRequestDeleteRange(); del != nil {
			keys = append(keys, string(del.Key))
		}
	}
	return keys
}

func compared(txn *pb.TxnRequest) (keys []string) {
	for _, c := range txn.Compare {
		keys = append(keys, string(c.Key))
	}
	return keys
}
