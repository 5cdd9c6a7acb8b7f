package setups

import (
	"context"
	"crypto/tls"
	"errors"
	"reflect"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/leasing"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/client/v3/ordering"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// A step is a part of a setup.
type step func(*run)

// Constructors.

func connect(r *run) { r.connect() }

func fromURL(r *run) { r.useUnconfigured(clientv3.NewFromURL("http://" + endpoint)) }

func fromURLs(r *run) { r.useUnconfigured(clientv3.NewFromURLs([]string{endpoint, otherEndpoint})) }

func (r *run) useUnconfigured(c *clientv3.Client, err error) {
	r.must(err)
	r.wire.plugIn(c.ActiveConnection())
	r.use(withLogger(c, r.config.Logger))
}

func fromSpec(r *run) {
	config, err := clientv3.NewClientConfig(&clientv3.ConfigSpec{
		Endpoints: r.config.Endpoints, DialTimeout: 2 * time.Second,
		Auth: &clientv3.AuthConfig{Username: user, Password: password},
	}, r.config.Logger)
	r.must(err)
	config.Logger, config.DialOptions = r.config.Logger, r.config.DialOptions
	r.config = *config
}

func inProcess(r *run) { r.use(withLogger(v3client.New(r.etcd), r.config.Logger)) }

// ctxClient makes a lender, and a client without APIs that gets config.Context in its place.
func ctxClient(r *run) {
	ctx := r.config.Context
	if ctx == nil {
		ctx = context.Background()
	}
	r.config.Context = nil
	r.lender = r.connect()
	r.use(clientv3.NewCtxClient(ctx, clientv3.WithZapLogger(r.config.Logger)))
}

func borrowAPIs(r *run) {
	r.client.KV, r.client.Lease, r.client.Watcher = r.lender.KV, r.lender.Lease, r.lender.Watcher
}

func borrowConnection(r *run) {
	c, conn := r.client, r.lender.ActiveConnection()
	c.KV = clientv3.NewKVFromKVClient(pb.NewKVClient(conn), c)
	c.Lease = clientv3.NewLeaseFromLeaseClient(pb.NewLeaseClient(conn), c, 5*time.Second)
	c.Watcher = clientv3.NewWatchFromWatchClient(pb.NewWatchClient(conn), c)
}

func structLiteral(r *run) {
	r.lender, r.client = r.connect(), &clientv3.Client{}
	borrowAPIs(r)
}

func shallowCopy(r *run) {
	r.lender = r.connect()
	r.client = new(clientv3.Client)
	reflect.ValueOf(r.client).Elem().Set(reflect.ValueOf(r.lender).Elem()) // vet refuses the plain assignment
}

// Fields of the configuration.

func endpoints(list ...string) step { return func(r *run) { r.config.Endpoints = list } }

func dialOptions(opts ...grpc.DialOption) step {
	return func(r *run) { r.config.DialOptions = append(r.config.DialOptions, opts...) }
}

func keepAlive(r *run) {
	r.config.DialKeepAliveTime, r.config.DialKeepAliveTimeout = 10*time.Second, 3*time.Second
	r.config.PermitWithoutStream = true
}

func noRetries(r *run) {
	r.config.MaxUnaryRetries, r.config.BackoffWaitBetween, r.config.BackoffJitterFraction = 1, time.Second, 0.5
}

func logConfig(r *run) {
	core := r.config.Logger.Core()
	r.config.Logger, r.config.LogConfig = nil, &zap.Config{Level: zap.NewAtomicLevel(), Encoding: "json"}
	c := r.connect()
	withLogger(c, zap.New(zapcore.NewTee(c.GetLogger().Core(), core))) // so that its warnings are counted
}

func trustServer(r *run) { r.config.TLS = &tls.Config{RootCAs: r.roots} }

func login(r *run) { r.config.Username, r.config.Password = user, password }

func configToken(r *run) { r.config.Token = r.token() }

// Contexts.

// configContext derives Config.Context from the context of the calls.
func configContext(r *run) { r.config.Context, r.cancelConfig = context.WithCancel(r.ctx) }

func cancelConfig(r *run) { r.cancelConfig() }

// configDeadline gives Config.Context a deadline that no program reaches before [run.midway].
func configDeadline(r *run) { r.config.Context, r.cancelConfig = context.WithTimeout(r.ctx, 3*pause) }

func awaitDeadline(r *run) { <-r.config.Context.Done() }

func requireLeader(r *run) { r.ctx = clientv3.WithRequireLeader(r.ctx) }

func tokenAsMetadata(r *run) {
	r.ctx = metadata.AppendToOutgoingContext(r.ctx, rpctypes.TokenFieldNameGRPC, r.token())
}

type tenantKey struct{}

// tenantValue puts a value into the context of the calls, and refuses requests without it.
func tenantValue(r *run) {
	r.ctx = context.WithValue(r.ctx, tenantKey{}, "tenant")
	dialOptions(grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, send grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		if ctx.Value(tenantKey{}) == nil {
			return errors.New("the context has no tenant")
		}
		return send(ctx, method, req, reply, cc, opts...)
	}))(r)
}

// passOn is an interceptor that does nothing.
func passOn(
	ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, send grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	return send(ctx, method, req, reply, cc, opts...)
}

// Fields of the client.

func inNamespace(r *run) {
	c := r.connect()
	r.namespace = home + "tenant/"
	c.KV = namespace.NewKV(c.KV, r.namespace)
	c.Lease = namespace.NewLease(c.Lease, r.namespace)
	c.Watcher = namespace.NewWatcher(c.Watcher, r.namespace)
}

func wrapKV(r *run) {
	c := r.connect()
	c.KV = struct{ clientv3.KV }{c.KV}
}

func wrapLease(r *run) {
	c := r.connect()
	c.Lease = struct{ clientv3.Lease }{c.Lease}
}

func wrapWatcher(r *run) {
	c := r.connect()
	c.Watcher = struct{ clientv3.Watcher }{c.Watcher}
}

// A taggedKV has a type that can't be compared.
type taggedKV struct {
	clientv3.KV
	tags []string
}

func tagKV(r *run) {
	c := r.connect()
	c.KV = taggedKV{c.KV, []string{"tag"}}
}

func orderingKV(r *run) {
	c := r.connect()
	c.KV = ordering.NewKV(c.KV, ordering.NewOrderViolationSwitchEndpointClosure(c))
}

func leasingKV(r *run) {
	kv, stop, err := leasing.NewKV(r.connect(), home+"leasing/")
	r.must(err)
	r.client.KV = kv
	r.atExit(func() error { stop(); return nil })
}

func newKV(r *run) { r.client.KV = clientv3.NewKV(r.client) }

func newLease(r *run) {
	r.atExit(r.client.Lease.Close)
	r.client.Lease = clientv3.NewLease(r.client)
}

func newWatcher(r *run) {
	r.atExit(r.client.Watcher.Close)
	r.client.Watcher = clientv3.NewWatcher(r.client)
}

func removeOtherAPIs(r *run) {
	c := r.connect()
	c.Cluster, c.Auth, c.Maintenance = nil, nil, nil
}

func assignUsername(r *run) { r.connect().Username = "root" }

func erasePassword(r *run) { r.connect().Password = "" }

func assignToken(r *run) { r.connect().Token = r.token() }

// Methods.

func withLogger(c *clientv3.Client, logger *zap.Logger) *clientv3.Client {
	return c.WithLogger(logger) //nolint:staticcheck // deprecated, but programs still call it
}

func closeClient(r *run) { r.client.Close() }

func closeLease(r *run) { r.client.Lease.Close() }

func closeWatcher(r *run) { r.client.Watcher.Close() }

func closeConnection(r *run) { r.client.ActiveConnection().Close() }

func closeLender(r *run) { r.lender.Close() }

func closeLendersConnection(r *run) { r.lender.ActiveConnection().Close() }

// both returns a step that consists of two.
func both(first, second step) step {
	return func(r *run) {
		first(r)
		second(r)
	}
}
