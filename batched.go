package concurrency

import (
	"context"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/batch"
	"example.com/etcd/concurrency/internal/retry"
)

// The tickets of [Locks] need no conditions, because each acquisition has a key that is never used
// again. So their joins and releases can share requests.

// newBatcher returns the Batcher for the requests on a lease.
func newBatcher(l *lease) *batch.Batcher {
	return batch.New(func(ctx context.Context, ops []v3.Op) batch.Result {
		var uncertain atomic.Int64 // requests that may have been applied
		resp, err := request(ctx, l, func(ctx context.Context) (*v3.TxnResponse, error) {
			uncertain.Add(1)
			resp, err := commit(ctx, l.client, ops)
			if err != nil && retry.Answered(err) {
				uncertain.Add(-1)
			}
			return resp, err
		})
		if err != nil {
			return batch.Result{Err: err, Uncertain: uncertain.Load() > 0}
		}
		return batch.Result{Header: resp.Header, Responses: resp.Responses, Uncertain: uncertain.Load() > 1}
	})
}

// commit applies the operations. A lone deletion is cheaper for the server without a transaction.
func commit(ctx context.Context, kv v3.KV, ops []v3.Op) (*v3.TxnResponse, error) {
	if len(ops) > 1 || !ops[0].IsDelete() {
		return kv.Txn(ctx).Then(ops...).Commit()
	}
	resp, err := kv.Do(ctx, ops[0])
	if err != nil {
		return nil, err
	}
	deleted := &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: (*pb.DeleteRangeResponse)(resp.Del())}
	return &v3.TxnResponse{Header: resp.Del().Header, Responses: []*pb.ResponseOp{{Response: deleted}}}, nil
}

// joinBatched is [queue.joinFull] for a queue with a Batcher. A retry puts the key again, which
// keeps its create revision.
func (q queue) joinBatched(ctx context.Context, txn join) (v view, found *mvccpb.KeyValue, err error) {
	r := q.batcher.Do(ctx, q.prefix, txn.then(v3.WithPrevKV()))
	if r.Uncertain {
		q.expectLateJoin()
	}
	if r.Err != nil {
		return view{}, nil, r.Err
	}
	if found = r.Responses[len(txn.relevant)].GetResponsePut().GetPrevKv(); found != nil {
		return view{rule: q.rule, prefix: q.prefix, mine: ticket{txn.key, found.CreateRevision}, header: r.Header}, found, nil
	}
	v, _ = txn.joined(&v3.TxnResponse{Header: r.Header, Succeeded: true, Responses: r.Responses})
	return v, nil, nil
}

// removeBatched is [queue.remove] for a queue with a Batcher. It would delete a later ticket with
// the same key too, so it is only for a release, after which nobody wants the key.
func (q queue) removeBatched(ctx context.Context, t ticket, deletions *atomic.Int64) (*pb.ResponseHeader, error) {
	r := q.batcher.Do(ctx, q.prefix, []v3.Op{on(getAndDelete, t.key, "")})
	if r.Uncertain {
		deletions.Add(1)
	}
	if r.Err == nil && !t.firstOf(r.Responses[0].GetResponseDeleteRange().GetPrevKvs()) {
		return r.Header, ErrSessionExpired
	}
	return r.Header, r.Err
}
