package twins

import (
	"context"
	"reflect"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/credentials"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// A kind is a way to set up a client. Its calls may share requests unless [kind.seesCallers].
type kind struct {
	name string

	intercepted bool // its interceptors are not passive
	wrapped     bool // its KV and Watcher are wrapped
	metadata    bool // each call has gRPC metadata of its own
	password    bool
}

var (
	plain       = kind{name: "plain"}
	interceptor = kind{name: "interceptor", intercepted: true}
)

// kinds are those of TestTwins.
var kinds = []kind{
	plain,
	interceptor,
	{name: "wrapper", wrapped: true},
	{name: "metadata", metadata: true},
	{name: "interceptor-password", intercepted: true, password: true},
}

// loadKinds are those of TestLoad.
var loadKinds = []kind{plain, interceptor, {name: "password", password: true}}

const password = "secret"

// connect returns a client of the gateway's kind, whose traffic passes the gateway. The caller has to close it.
func (g *gateway) connect(t *testing.T, etcd *concurrencytest.Server, roundTrip time.Duration) *clientv3.Client {
	options := g.dialOptions()
	if !g.kind.intercepted {
		options = concurrency.Passive(options...)
	}
	template, network := etcd.Client(options...)

	// concurrencytest takes neither a password nor a logger, and etcd's client takes them only when it is made. So make a
	// second client on the same network.
	config := privateField[clientv3.Config](template, "cfg")
	config.Logger = g.meter.logger()
	if g.kind.password {
		config.Username, config.Password = "root", password
	}
	client, err := clientv3.New(config)
	require.NoError(t, err)

	if g.kind.password {
		bundle := privateField[credentials.PerRPCCredentialsBundle](client, "authTokenBundle")
		g.credentials.Store(new(bundle.PerRPCCredentials()))
	}
	if g.kind.wrapped {
		client.KV = struct{ clientv3.KV }{client.KV}
		client.Watcher = struct{ clientv3.Watcher }{client.Watcher}
	}
	network.SetLatency(roundTrip)
	return client
}

func privateField[T any](client *clientv3.Client, name string) T {
	field := reflect.ValueOf(client).Elem().FieldByName(name)
	return *(*T)(field.Addr().UnsafePointer())
}

// enableAuth makes etcd ask for root's password.
func enableAuth(t *testing.T, etcd *concurrencytest.Server) {
	anonymous, _ := etcd.Client()
	require.NoError(t, etcdtest.EnableAuth(t.Context(), anonymous, password, nil))
}

// A permit is the time until which a caller may send requests. It is in the metadata or among the values of its context.
type permitKey struct{}

const permitHeader = "permit"

// callers makes the metadata of each call unique.
var callers atomic.Int64

// seesCallers reports whether something between the program and etcd can tell one caller from another.
func (k kind) seesCallers() bool { return k.intercepted || k.wrapped || k.metadata }

func (k kind) withPermit(ctx context.Context, until time.Time) context.Context {
	if !k.metadata {
		return context.WithValue(ctx, permitKey{}, until)
	}
	return metadata.AppendToOutgoingContext(ctx,
		"caller", strconv.FormatInt(callers.Add(1), 10), permitHeader, until.Format(time.RFC3339Nano))
}

// visiblePermit returns the permit of a request, if this kind of client has a place to check it. For a wrapped client,
// that place would be the wrapper of KV.
func (k kind) visiblePermit(ctx context.Context, method string) (until time.Time, ok bool) {
	if md, _ := metadata.FromOutgoingContext(ctx); len(md[permitHeader]) > 0 {
		until, err := time.Parse(time.RFC3339Nano, md[permitHeader][0])
		return until, err == nil
	}
	if k.intercepted || k.wrapped && strings.HasPrefix(method, "/etcdserverpb.KV/") {
		until, ok = ctx.Value(permitKey{}).(time.Time)
	}
	return until, ok
}
