package workload

import (
	"bytes"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"google.golang.org/protobuf/proto"
)

// Setup is what the programs of a run do to their clients. The package can't bypass an API that is wrapped, so it takes
// other paths then. With a wrapped Lease, for example, it renews with single calls instead of a stream.
type Setup struct {
	Namespace      string // the prefix of all keys, also those of the operator
	WrappedKV      bool
	WrappedWatcher bool
	WrappedLease   bool
	Intercepted    bool // the dial options are not passive; only for hosts with one server
}

// Seen reports whether the programs could tell their calls apart, so that these may share nothing.
func (s Setup) Seen() bool { return s.WrappedKV || s.WrappedWatcher || s.Intercepted }

// The wrappers of a program, which change nothing.
type (
	wrappedKV      struct{ clientv3.KV }
	wrappedWatcher struct{ clientv3.Watcher }
	wrappedLease   struct{ clientv3.Lease }
)

// Apply sets up the new client of a node.
func (s Setup) Apply(client *clientv3.Client) {
	s.UseNamespace(client)
	if s.WrappedKV {
		client.KV = wrappedKV{client.KV}
	}
	if s.WrappedWatcher {
		client.Watcher = wrappedWatcher{client.Watcher}
	}
	if s.WrappedLease {
		client.Lease = wrappedLease{client.Lease}
	}
}

// UseNamespace confines a new client to the namespace, if there is one.
func (s Setup) UseNamespace(client *clientv3.Client) {
	if s.Namespace != "" {
		client.KV = namespace.NewKV(client.KV, s.Namespace)
		client.Watcher = namespace.NewWatcher(client.Watcher, s.Namespace)
		client.Lease = namespace.NewLease(client.Lease, s.Namespace)
	}
}

// The store and the network see keys with their namespace. The checks see them as programs do, without it.

// localKey returns a key without the namespace. One that lies outside becomes empty, so whoever holds by it seems to
// hold without a key.
func (s Setup) localKey(key []byte) []byte {
	if local, inside := bytes.CutPrefix(key, []byte(s.Namespace)); inside {
		return local
	}
	return nil
}

func (s Setup) localKV(kv *mvccpb.KeyValue) *mvccpb.KeyValue {
	kv = proto.CloneOf(kv)
	kv.Key = s.localKey(kv.Key)
	return kv
}

func (s Setup) localKVs(kvs []*mvccpb.KeyValue) (local []*mvccpb.KeyValue) {
	for _, kv := range kvs {
		local = append(local, s.localKV(kv))
	}
	return local
}

// localTxn takes the namespace out of the comparisons and the writes of a transaction.
func (s Setup) localTxn(txn *pb.TxnRequest) *pb.TxnRequest {
	if s.Namespace == "" {
		return txn
	}

	txn = proto.CloneOf(txn)
	for _, c := range txn.Compare {
		c.Key, c.RangeEnd = s.localKey(c.Key), s.localKey(c.RangeEnd)
	}
	for _, op := range slices.Concat(txn.Success, txn.Failure) {
		if put := op.GetRequestPut(); put != nil {
			put.Key = s.localKey(put.Key)
		}
		if del := op.GetRequestDeleteRange(); del != nil {
			del.Key = s.localKey(del.Key)
		}
	}
	return txn
}
