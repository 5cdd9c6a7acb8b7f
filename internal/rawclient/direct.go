package rawclient

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// direct sends a [Txn] to the gRPC client behind client.KV. Interceptors and servers see what KV.Txn
// would send, but that copies each comparison and operation several times on the way.
type direct struct {
	api       v3.KV // what it stands in for
	remote    pb.KVClient
	opts      []grpc.CallOption
	namespace string
}

func newDirect(api v3.KV) *direct {
	d := &direct{api: api}
	api, d.namespace = kvNamespace.unwrap(api)
	d.remote, d.opts = kvRemote.of(api), kvCallOptions.of(api)
	if !sameImplementation(api, stockKV, kvRemote) || d.opts == nil {
		return nil
	}
	return d
}

// KVReplaced reports whether the program has replaced or wrapped client.KV, other than with
// namespaces before the call of [New].
func (c *Client) KVReplaced() bool { return c.direct == nil || c.direct.api != c.client.KV }

func (d *direct) commit(ctx context.Context, txn Txn) (*v3.TxnResponse, error) {
	resp, err := d.remote.Txn(ctx, &pb.TxnRequest{
		Compare: encodeAll(txn.If, d.compare), Success: encodeAll(txn.Then, d.request), Failure: encodeAll(txn.Else, d.request),
	}, loginOptions(ctx, d.opts)...)
	if err != nil {
		return nil, rpctypes.Error(err)
	}
	if d.namespace != "" {
		for _, r := range resp.Responses {
			d.strip(r.GetResponseRange().GetKvs())
		}
	}
	return (*v3.TxnResponse)(resp), nil
}

func (d *direct) compare(g Guard) *pb.Compare {
	result := pb.Compare_EQUAL
	if g.Before {
		result = pb.Compare_LESS
	}
	return &pb.Compare{
		Key: d.key(g.Key), RangeEnd: d.end(g.End), Target: pb.Compare_CREATE, Result: result,
		TargetUnion: &pb.Compare_CreateRevision{CreateRevision: g.Rev},
	}
}

func (d *direct) request(op Op) *pb.RequestOp {
	switch op.Kind {
	case Put:
		put := &pb.PutRequest{Key: d.key(op.Key), Value: []byte(op.Value), Lease: int64(op.Lease)}
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}}
	case Delete:
		del := &pb.DeleteRangeRequest{Key: d.key(op.Key)}
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: del}}
	}
	get := &pb.RangeRequest{Key: d.key(op.Key), RangeEnd: d.end(op.End), KeysOnly: op.Kind == Read}
	if op.Newest > 0 {
		get.Limit, get.SortTarget, get.SortOrder = int64(op.Newest), pb.RangeRequest_CREATE, pb.RangeRequest_DESCEND
	} else if op.Oldest {
		get.Limit, get.SortTarget, get.SortOrder = 1, pb.RangeRequest_CREATE, pb.RangeRequest_ASCEND
	}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: get}}
}

func (d *direct) key(key string) []byte { return []byte(d.namespace + key) }

func (d *direct) end(end string) []byte {
	if end == "" {
		return nil
	}
	return d.key(end)
}

// strip takes the namespace out of keys.
func (d *direct) strip(kvs []*mvccpb.KeyValue) {
	for _, kv := range kvs {
		kv.Key = kv.Key[len(d.namespace):]
	}
}
