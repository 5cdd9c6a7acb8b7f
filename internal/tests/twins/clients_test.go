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
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
)

// A kind is a way to set up a client. The calls of all but the first may not share requests.
type kind struct {
	name string

	intercepted bool // its interceptors are not passive
	wrapped     bool // its KV and Watcher are wrapped
	metadata    bool // each call has gRPC metadata of its own
	password    bool
}

var kinds = []kind{
	{name: "plain"},
	{name: "interceptor", intercepted: true},
	{name: "wrapper", wrapped: true},
	{name: "metadata", metadata: true},
	{name: "password", intercepted: true, password: true},
}

const password = "secret"

// connect returns a client of this kind, whose traffic is counted by m.
func (k kind) connect(t *testing.T, etcd *concurrencytest.Server, roundTrip time.Duration, m *meter) *clientv3.Client {
	options := (&gateway{kind: k, meter: m}).dialOptions()
	if !k.intercepted {
		options = concurrency.Passive(options...)
	}
	client, network := etcd.Client(options...)
	if k.password {
		client = logIn(t, client)
	}
	if k.wrapped {
		client.KV = struct{ clientv3.KV }{client.KV}
		client.Watcher = struct{ clientv3.Watcher }{client.Watcher}
	}
	network.SetLatency(roundTrip)
	return client
}

// logIn returns a second client on the network of the given one, with root's password. It has to read a private field,
// because concurrencytest takes no credentials, and etcd's client takes them only when it is made.
func logIn(t *testing.T, anonymous *clientv3.Client) *clientv3.Client {
	field := reflect.ValueOf(anonymous).Elem().FieldByName("cfg")
	config := *(*clientv3.Config)(field.Addr().UnsafePointer())
	config.Username, config.Password = "root", password

	client, err := clientv3.New(config)
	require.NoError(t, err)
	return client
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
