package member

import (
	"context"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"example.com/etcd/concurrency/internal/contexts"
)

// lengthy reports whether a request may take long on a healthy member, because it may concern any number of
// keys, or wait for the logins of any number of clients. No read counts against a member that answers probes,
// which are reads too.
func lengthy(ctx context.Context, req any) bool {
	switch req := req.(type) {
	case *pb.RangeRequest, *pb.CompactionRequest, *pb.LeaseRevokeRequest, *pb.LeaseTimeToLiveRequest, *pb.LeaseLeasesRequest:
		return true
	case *pb.AuthenticateRequest:
		return true
	case *pb.DeleteRangeRequest:
		return len(req.RangeEnd) > 0
	case *pb.TxnRequest:
		return !txnWrites(req) || txnHasRange(req) && !contexts.IsRepeatable(ctx) // the range of a lock is its queue
	}
	return false
}

func txnHasRange(txn *pb.TxnRequest) bool {
	return slices.ContainsFunc(txn.GetCompare(), func(c *pb.Compare) bool { return len(c.RangeEnd) > 0 }) ||
		slices.ContainsFunc(txn.GetSuccess(), opHasRange) || slices.ContainsFunc(txn.GetFailure(), opHasRange)
}

func opHasRange(op *pb.RequestOp) bool {
	if read := op.GetRequestRange(); read != nil {
		readsHolder := read.Limit == 1 && read.SortTarget == pb.RangeRequest_CREATE // as upstream's Mutex does
		return len(read.RangeEnd) > 0 && !readsHolder
	}
	return len(op.GetRequestDeleteRange().GetRangeEnd()) > 0 || txnHasRange(op.GetRequestTxn())
}

// lengthyKey marks the context of a lengthy request, because the picker doesn't see the request itself.
type lengthyKey struct{}

func isLengthy(ctx context.Context) bool { return ctx.Value(lengthyKey{}) != nil }
