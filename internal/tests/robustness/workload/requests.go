package workload

import (
	"errors"
	"path"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// Requests counts the answered requests that only a busy program sends, to show that a run has covered them.
type Requests struct {
	Batches    int // requests that join or release for several calls
	Batched    int // joins and releases in them
	MutexJoins int // of those, the joins of a Mutex or a LocalMutex
	ShortJoins int // alone or in a batch
	Unshared   int // joins and releases of clients whose calls may not share

	// These batches have met trouble.
	Refused   int // a guard was false, as after an eviction
	LostLease int // one of their leases was gone; not among Batches
	Failed    int // with another error, such as a lost response; not among Batches
}

func (r *Requests) add(o Requests) {
	r.Batches += o.Batches
	r.Batched += o.Batched
	r.MutexJoins += o.MutexJoins
	r.ShortJoins += o.ShortJoins
	r.Unshared += o.Unshared
	r.Refused += o.Refused
	r.LostLease += o.LostLease
	r.Failed += o.Failed
}

// countTrouble counts a request that was refused, or has failed with err.
func (r *Requests) countTrouble(txn *pb.TxnRequest, err error) {
	switch {
	case batched(txn) == 0:
	case err == nil:
		r.Refused++
	case errors.Is(rpctypes.Error(err), rpctypes.ErrLeaseNotFound):
		r.LostLease++
	default:
		r.Failed++
	}
}

func (r *Requests) count(txn *pb.TxnRequest, s Setup) {
	if s.Seen() && slices.ContainsFunc(written(txn), func(key string) bool { return strings.HasPrefix(key, queues) }) {
		r.Unshared++
	}
	if n := batched(txn); n > 0 {
		r.Batches++
		r.Batched += n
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

// batched returns how many joins and releases share a request, or 0 if it is that of one call.
func batched(txn *pb.TxnRequest) int {
	keys := slices.DeleteFunc(written(txn), func(key string) bool { return !strings.HasPrefix(key, queues) })
	if len(keys) < 2 || ofMultiMutex(keys) {
		return 0
	}
	return len(keys)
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
