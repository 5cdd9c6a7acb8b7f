package tenants

import (
	"bytes"
	"context"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// A label is a way in which a context names its tenant.
type label struct {
	attach func(ctx context.Context, tenant string) context.Context
	read   func(context.Context) string
}

type tenantKey struct{}

var inValue = label{
	attach: func(ctx context.Context, tenant string) context.Context {
		return context.WithValue(ctx, tenantKey{}, tenant)
	},
	read: func(ctx context.Context) string {
		tenant, _ := ctx.Value(tenantKey{}).(string)
		return tenant
	},
}

func inMetadata(key string) label {
	return label{
		attach: func(ctx context.Context, tenant string) context.Context {
			return metadata.AppendToOutgoingContext(ctx, key, tenant)
		},
		read: func(ctx context.Context) string {
			md, _ := metadata.FromOutgoingContext(ctx)
			return strings.Join(md.Get(key), ",")
		},
	}
}

// A router returns the prefix of the keys that a request with the context may use.
type router func(context.Context) string

type setup struct {
	name   string
	label  label
	client func(*virtual.Bubble, router) (*clientv3.Client, *virtual.Network)
}

var setups = []setup{
	{"value/wrappers", inValue, wrapped},
	{"value/interceptor", inValue, intercepted},
	{"metadata/wrappers", inMetadata("tenant"), wrapped},
	{"metadata/interceptor", inMetadata("tenant"), intercepted},
	{"baggage/gateway", inMetadata("baggage"), behindGateway},
}

func wrapped(b *virtual.Bubble, route router) (*clientv3.Client, *virtual.Network) {
	c, network := b.Client("shared")
	c.KV, c.Watcher = routedKV{c.KV, route}, routedWatcher{c.Watcher, route}
	return c, network
}

func intercepted(b *virtual.Bubble, route router) (*clientv3.Client, *virtual.Network) {
	return b.SeenClient(context.Background(), "shared", route.dialOptions()...)
}

// behindGateway returns a client that doesn't know of the router, as if that were part of the server.
func behindGateway(b *virtual.Bubble, route router) (*clientv3.Client, *virtual.Network) {
	return b.SeenClient(context.Background(), "shared", concurrency.Passive(route.dialOptions()...)...)
}

type routedKV struct {
	clientv3.KV
	route router
}

func (kv routedKV) of(ctx context.Context) clientv3.KV { return namespace.NewKV(kv.KV, kv.route(ctx)) }

func (kv routedKV) Get(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	return kv.of(ctx).Get(ctx, key, opts...)
}

func (kv routedKV) Put(ctx context.Context, key, val string, opts ...clientv3.OpOption) (*clientv3.PutResponse, error) {
	return kv.of(ctx).Put(ctx, key, val, opts...)
}

func (kv routedKV) Delete(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.DeleteResponse, error) {
	return kv.of(ctx).Delete(ctx, key, opts...)
}

func (kv routedKV) Do(ctx context.Context, op clientv3.Op) (clientv3.OpResponse, error) {
	return kv.of(ctx).Do(ctx, op)
}

func (kv routedKV) Txn(ctx context.Context) clientv3.Txn { return kv.of(ctx).Txn(ctx) }

type routedWatcher struct {
	clientv3.Watcher
	route router
}

func (w routedWatcher) Watch(ctx context.Context, key string, opts ...clientv3.OpOption) clientv3.WatchChan {
	return namespace.NewWatcher(w.Watcher, w.route(ctx)).Watch(ctx, key, opts...)
}

func (route router) dialOptions() []grpc.DialOption {
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(route.invoke), grpc.WithChainStreamInterceptor(route.newStream)}
}

func (route router) invoke(
	ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	if !strings.HasPrefix(method, "/etcdserverpb.KV/") {
		return invoke(ctx, method, req, resp, cc, opts...)
	}

	p := prefix(route(ctx))
	defer p.removeFrom(resp.(proto.Message))
	return invoke(ctx, method, p.addTo(req.(proto.Message)), resp, cc, opts...)
}

func (route router) newStream(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	stream, err := open(ctx, desc, cc, method, opts...)
	if err != nil || method != "/etcdserverpb.Watch/Watch" {
		return stream, err
	}
	return routedStream{stream, prefix(route(ctx))}, nil
}

type routedStream struct {
	grpc.ClientStream
	prefix prefix
}

func (s routedStream) SendMsg(m any) error {
	return s.ClientStream.SendMsg(s.prefix.addTo(m.(proto.Message)))
}

func (s routedStream) RecvMsg(m any) error {
	defer s.prefix.removeFrom(m.(proto.Message))
	return s.ClientStream.RecvMsg(m)
}

type prefix string

func (p prefix) addTo(m proto.Message) proto.Message {
	m = proto.Clone(m)
	changeKeys(m.ProtoReflect(), func(key []byte) []byte { return append([]byte(p), key...) })
	return m
}

func (p prefix) removeFrom(m proto.Message) {
	changeKeys(m.ProtoReflect(), func(key []byte) []byte { return bytes.TrimPrefix(key, []byte(p)) })
}

// changeKeys replaces all keys and ends of ranges in a request or response.
func changeKeys(m protoreflect.Message, change func([]byte) []byte) {
	for field, value := range m.Range {
		switch {
		case field.Name() == "key", field.Name() == "range_end":
			m.Set(field, protoreflect.ValueOfBytes(change(value.Bytes())))
		case field.Message() == nil:
		case field.IsList():
			for i := range value.List().Len() {
				changeKeys(value.List().Get(i).Message(), change)
			}
		default:
			changeKeys(value.Message(), change)
		}
	}
}
