package setups

import (
	"slices"
	"time"

	"google.golang.org/grpc"
)

var setups = slices.Concat(constructors, configFields, contexts, clientFields, methods)

var constructors = []setup{
	{name: "New"},
	{name: "New, distant", server: distant},
	{name: "NewFromURL", build: []step{fromURL}},
	{name: "NewFromURLs", build: []step{fromURLs}},
	{name: "NewClientConfig", server: withAuth, build: []step{fromSpec}},
	{name: "v3client.New", build: []step{inProcess}},
	{name: "NewCtxClient", build: []step{ctxClient, borrowAPIs}, accepted: []accepted{eventsAreVerified}},
	{name: "NewCtxClient, distant", server: distant, build: []step{ctxClient, borrowAPIs}, accepted: []accepted{eventsAreVerified}},
	{name: "NewCtxClient, password", server: withAuth, build: []step{login, ctxClient, borrowAPIs}},
	{
		name:  "NewCtxClient, context canceled",
		build: []step{configContext, ctxClient, borrowAPIs}, change: cancelConfig, breaks: true,
		accepted: []accepted{canceledMeansClosed},
	},
	{
		name:  "NewCtxClient, lender closed",
		build: []step{ctxClient, borrowAPIs}, change: closeLender, breaks: true,
		accepted: []accepted{waitersKeyStays},
	},
	{
		name:  "NewKVFromKVClient, NewLeaseFromLeaseClient, NewWatchFromWatchClient",
		build: []step{ctxClient, borrowConnection},
	},
	{
		name:  "NewCtxClient, connection closed",
		build: []step{ctxClient, borrowConnection}, change: closeLendersConnection, breaks: true,
		accepted: []accepted{leaseCannotBeChecked},
	},
	{
		name:  "struct literal",
		build: []step{structLiteral}, passCtx: true, breaks: true, // a Locker has no context
		accepted: []accepted{eventsAreVerified},
	},
	{name: "shallow copy in a namespace", server: withAuth, build: []step{login, shallowCopy, inNamespace}},
}

var configFields = []setup{
	{name: "Config.Endpoints, Unix socket", build: []step{endpoints("unix:///etcd.test/socket")}},
	{name: "Config.Endpoints, one dead", build: []step{endpoints(deadEndpoint, endpoint, otherEndpoint)}},
	{name: "Config.AutoSyncInterval", build: []step{func(r *run) { r.config.AutoSyncInterval = 700 * time.Millisecond }}},
	{name: "Config.DialTimeout", build: []step{func(r *run) { r.config.DialTimeout = 2 * time.Second }}},
	{name: "Config.DialKeepAliveTime, Config.DialKeepAliveTimeout, Config.PermitWithoutStream", build: []step{keepAlive}},
	{
		name:     "Config.MaxCallSendMsgSize",
		build:    []step{func(r *run) { r.config.MaxCallSendMsgSize = 1 << 10 }},
		accepted: []accepted{sharedRequestIsTooLarge},
	},
	{name: "Config.MaxCallRecvMsgSize", build: []step{func(r *run) { r.config.MaxCallRecvMsgSize = 1 << 10 }}},
	{name: "Config.TLS", server: serverOptions{tls: true}, build: []step{trustServer}},
	{name: "Config.Username, Config.Password", server: withAuth, build: []step{login}},
	{name: "Config.Password, not needed", build: []step{login}},
	{name: "Config.Token", server: withAuth, build: []step{configToken}},
	{name: "Config.RejectOldCluster", build: []step{func(r *run) { r.config.RejectOldCluster = true }}},
	{
		name:   "Config.DialOptions, etcd's interceptor replaced",
		server: withAuth, build: []step{login, dialOptions(grpc.WithUnaryInterceptor(passOn))},
	},
	{name: "Config.DialOptions, idle timeout", build: []step{dialOptions(grpc.WithIdleTimeout(pause / 3))}},
	{name: "Config.LogConfig, no Config.Logger", build: []step{logConfig}},
	{name: "Config.MaxUnaryRetries, Config.BackoffWaitBetween, Config.BackoffJitterFraction", build: []step{noRetries}},
}

var contexts = []setup{
	{name: "Config.Context with a value", build: []step{tenantValue, configContext}},
	{name: "Config.Context with a token", server: withAuth, build: []step{tokenAsMetadata, configContext}, breaks: true},
	{
		name:  "Config.Context past its deadline",
		build: []step{configDeadline}, change: awaitDeadline, breaks: true,
		accepted: []accepted{leaseCannotBeChecked},
	},
	{
		name:  "Config.Context canceled",
		build: []step{configContext}, change: cancelConfig, breaks: true,
		accepted: []accepted{leaseCannotBeChecked},
	},
	{
		name:   "Config.Context canceled, password, namespace",
		server: withAuth, build: []step{configContext, login, inNamespace}, change: cancelConfig, breaks: true,
		accepted: []accepted{leaseCannotBeChecked},
	},
	{
		name:  "Config.Context canceled, Lease wrapped",
		build: []step{configContext, wrapLease}, change: cancelConfig, breaks: true,
		accepted: []accepted{leaseCannotBeChecked},
	},
	{
		name:  "Config.Context canceled, then closed",
		build: []step{configContext}, change: both(cancelConfig, closeClient), breaks: true,
	},
	{name: "calls WithRequireLeader", build: []step{requireLeader}, passCtx: true},
	{name: "calls with a value", build: []step{tenantValue}, passCtx: true, breaks: true}, // a Locker lacks it
	{
		name:   "calls with a token",
		server: withAuth, build: []step{tokenAsMetadata}, passCtx: true, breaks: true, // a Locker lacks it
	},
	{
		name:  "calls with Client.Ctx",
		build: []step{func(r *run) { r.ctx = r.connect().Ctx() }}, change: closeClient, breaks: true,
	},
}

var clientFields = []setup{
	{name: "namespace", build: []step{inNamespace}},
	{name: "Client.KV wrapped", change: wrapKV},
	{name: "Client.KV wrapped, distant", server: distant, build: []step{wrapKV}},
	{name: "Client.KV not comparable", build: []step{tagKV}},
	{name: "Client.KV with ordering", build: []step{orderingKV}},
	{name: "Client.KV with leasing", build: []step{leasingKV}},
	{name: "Client.KV from NewKV", change: newKV},
	{name: "Client.Lease wrapped", change: wrapLease},
	{
		name:   "Client.KV and Client.Lease wrapped, distant, TLS",
		server: serverOptions{tls: true, roundTrip: distant.roundTrip}, build: []step{trustServer, wrapKV, wrapLease},
	},
	{name: "Client.Lease wrapped, distant", server: distant, build: []step{wrapLease}},
	{
		name:   "Client.Lease wrapped, password",
		server: withAuth, build: []step{login, wrapLease},
		accepted: []accepted{renewalsLogIn},
	},
	{name: "Client.Lease from NewLease", change: newLease},
	{name: "Client.Lease closed and replaced", change: both(closeLease, newLease), breaks: true},
	{name: "Client.Lease replaced, then closed", change: both(newLease, closeClient), breaks: true},
	{name: "Client.Watcher wrapped", build: []step{wrapWatcher}},
	{name: "Client.Watcher from NewWatcher", change: newWatcher},
	{name: "no Client.Cluster, Client.Auth, Client.Maintenance", build: []step{removeOtherAPIs}},
	// These don't change midway, which is a data race: etcd's client reads them whenever it opens a stream.
	{name: "Client.Username assigned", server: withAuth, build: []step{login, assignUsername}},
	{name: "Client.Password erased", server: withAuth, build: []step{login, erasePassword}},
	{name: "Client.Token assigned", server: withAuth, build: []step{configToken, assignToken}},
}

var methods = []setup{
	{name: "Client.SetEndpoints", change: func(r *run) { r.client.SetEndpoints(otherEndpoint) }},
	{name: "Client.Sync", change: func(r *run) { r.must(r.client.Sync(r.ctx)) }},
	{name: "Client.WithLogger", change: func(r *run) { withLogger(r.client, r.config.Logger.Named("later")) }},
	{name: "Client.Close", change: closeClient, breaks: true},
	{name: "Client.Lease closed", change: closeLease, breaks: true},
	{name: "Client.Watcher closed", change: closeWatcher, breaks: true},
	{
		name:   "Client.ActiveConnection closed",
		change: closeConnection, breaks: true,
		accepted: []accepted{leaseCannotBeChecked},
	},
}
