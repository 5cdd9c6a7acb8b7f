package rawclient

import (
	"context"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	v3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// This file declares the private fields that the package uses. Each declaration adds itself to [details], so
// [WarnOfMisfits] and TestDetails_Fit check what the code relies on, and nothing else.

// The implementations that v3.New installs. Like all samples below, they are made here, so that no wrapper or mock of the
// program can affect a check.
var (
	stockKV      = v3.NewKV(&v3.Client{})
	stockLease   = v3.NewLease(&v3.Client{})
	stockWatcher = v3.NewWatcher(&v3.Client{})
)

var (
	clientConfig = declare[v3.Config](new(v3.Client), "cfg")
	clientTokens = declare[tokenStore](new(v3.Client), "authTokenBundle")
)

// Each API of the client has a gRPC client, which has a connection. For KV and Lease, a retrying client lies between them.
var (
	kvRemote      = declare[pb.KVClient](stockKV, "remote")
	kvCallOptions = declare[[]grpc.CallOption](stockKV, "callOpts")
	plainKVClient = declare[pb.KVClient](v3.RetryKVClient(&v3.Client{}), "kc")
	kvConn        = declare[*grpc.ClientConn](pb.NewKVClient(nil), "cc")

	leaseRemote      = declare[pb.LeaseClient](stockLease, "remote")
	leaseStopCtx     = declare[context.Context](stockLease, "stopCtx")
	plainLeaseClient = declare[pb.LeaseClient](v3.RetryLeaseClient(&v3.Client{}), "lc")
	leaseConn        = declare[*grpc.ClientConn](pb.NewLeaseClient(nil), "cc")

	watcherRemote = declare[pb.WatchClient](stockWatcher, "remote")
	watchConn     = declare[*grpc.ClientConn](pb.NewWatchClient(nil), "cc")
)

// The wrappers of package namespace, with the fields for the API that they wrap and for their prefix.
var (
	kvNamespace      = declareNamespace(namespace.NewKV(nil, ""), "KV", "pfx")
	leaseNamespace   = declareNamespace(namespace.NewLease(nil, ""), "Lease", "pfx")
	watcherNamespace = declareNamespace(namespace.NewWatcher(nil, ""), "Watcher", "pfx")
)

// These call options turn parts of the client's interceptor off.
var (
	// noLoginOption makes it return a rejected token's error, instead of logging in.
	noLoginOption = declareZeroingOption("applyFunc", "retryAuth")
	// noRetriesOption makes it pass a request on, without a login or a warning if that fails.
	noRetriesOption = declareZeroingOption("applyFunc", "max")
)

// gRPC's connection, and the subchannels that it has for the members.
var (
	connCtx         = declare[context.Context](new(grpc.ClientConn), "ctx")
	connMutex       = declare[sync.RWMutex](new(grpc.ClientConn), "mu")
	connSubchannels = fieldPath{"conns"}
	canResetBackoff = declareCheck("grpc.ClientConn.conns, or what ResetConnectBackoff needs", resetBackoffFits)

	connSettings       = fieldPath{"dopts"}
	connCredentials    = declare[[]credentials.PerRPCCredentials](new(grpc.ClientConn), "dopts", "copts", "PerRPCCredentials")
	subConnCredentials = declareIn[subConn, []credentials.PerRPCCredentials](subConnType(), "ac", "dopts", "copts", "PerRPCCredentials")
)
