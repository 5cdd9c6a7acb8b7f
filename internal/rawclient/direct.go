package rawclient

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// Direct sends the two transactions of a free lock to the gRPC client behind client.KV. Interceptors
// and servers see what KV.Txn would send, but that copies each comparison several times on the way.
type Direct struct {
	api       v3.KV // what Direct stands in for
	remote    pb.KVClient
	opts      []grpc.CallOption
	namespace string
}

func newDirect(api v3.KV) *Direct {
	d := &Direct{api: api}
	api, d.namespace = withoutNamespaces(api, namespacedKV)
	d.remote, d.opts = fieldAs[pb.KVClient](api, "remote"), fieldAs[[]grpc.CallOption](api, "callOpts")
	if !sameImplementation(api, stockKV) || d.opts == nil {
		return nil
	}
	return d
}

// Direct returns nil if the program has replaced or wrapped client.KV, other than with namespaces
// before the call of [New].
func (c *Client) Direct() *Direct {
	if c.direct == nil || c.direct.api != c.client.KV {
		return nil
	}
	return c.direct
}

// PutIfEmpty puts the key if no key has the prefix, which must end with a slash.
func (d *Direct) PutIfEmpty(ctx context.Context, prefix, key, value string, lease v3.LeaseID) (*v3.TxnResponse, error) {
	from, end := d.key(prefix), d.key(prefix)
	end[len(end)-1]++
	put := &pb.PutRequest{Key: d.key(key), Value: []byte(value), Lease: int64(lease)}
	return d.ifCreatedAt(ctx, from, end, 0, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
}

// DeleteIfCreatedAt deletes the key if rev is its create revision.
func (d *Direct) DeleteIfCreatedAt(ctx context.Context, key string, rev int64) (*v3.TxnResponse, error) {
	del := &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: d.key(key)}}
	return d.ifCreatedAt(ctx, d.key(key), nil, rev, &pb.RequestOp{Request: del})
}

func (d *Direct) key(key string) []byte { return []byte(d.namespace + key) }

func (d *Direct) ifCreatedAt(ctx context.Context, key, end []byte, rev int64, then *pb.RequestOp) (*v3.TxnResponse, error) {
	resp, err := d.remote.Txn(ctx, &pb.TxnRequest{
		Compare: []*pb.Compare{{
			Key: key, RangeEnd: end, Target: pb.Compare_CREATE, Result: pb.Compare_EQUAL,
			TargetUnion: &pb.Compare_CreateRevision{CreateRevision: rev},
		}},
		Success: []*pb.RequestOp{then},
	}, d.opts...)
	if err != nil {
		return nil, rpctypes.Error(err)
	}
	return (*v3.TxnResponse)(resp), nil
}
