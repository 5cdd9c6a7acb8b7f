package tenants

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// A gateway picks the tenant by the metadata, and counts what passes it.
type gateway struct {
	t       *testing.T
	kind    string // of the client
	session *concurrency.Session
	outside *clientv3.Client
	refusal error // if set, it ends a stream that asks for a private key of another tenant

	opened, open atomic.Int64 // streams of watches
	routed       atomic.Int64 // those, and requests for keys
}

var inHeader = inMetadata("tenant")

// withGateway runs the test with each kind of client that sends the metadata of its calls.
func withGateway(t *testing.T, password bool, test func(*testing.T, *gateway)) {
	for _, kind := range []string{"plain", "interceptor", "wrapped Watcher"} {
		t.Run(kind, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				g := &gateway{t: b.T(), kind: kind}
				opts := append(router(g.route).dialOptions(), grpc.WithChainStreamInterceptor(g.count))
				if kind != "interceptor" {
					opts = concurrency.Passive(opts...)
				}
				c, _ := b.SeenClient(context.Background(), "shared", opts...)
				if kind == "wrapped Watcher" {
					c.Watcher = struct{ clientv3.Watcher }{c.Watcher}
				}
				if password {
					c.Username = "shop"
				}
				g.session = newSession(b.T(), c)
				g.outside, _ = b.Client("outside")
				test(b.T(), g)
			})
		})
	}
}

func (g *gateway) route(ctx context.Context) string {
	g.routed.Add(1)
	assert.NotEmpty(g.t, inHeader.read(ctx), "a request has no tenant")
	return inHeader.read(ctx) + "/"
}

func (g *gateway) count(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if method != "/etcdserverpb.Watch/Watch" {
		return open(ctx, desc, cc, method, opts...)
	}
	ctx, end := context.WithCancelCause(ctx)
	stream, err := open(ctx, desc, cc, method, opts...)
	if err != nil {
		end(err)
		return nil, err
	}
	g.opened.Add(1)
	g.open.Add(1)
	context.AfterFunc(ctx, func() { g.open.Add(-1) })
	return guardedStream{stream, inHeader.read(ctx), g.refusal, ctx, end}, nil
}

// A guardedStream has etcd refuse the watches below "private/", unless the tenant's name follows.
type guardedStream struct {
	grpc.ClientStream
	tenant  string
	refusal error
	ctx     context.Context
	end     context.CancelCauseFunc
}

func (s guardedStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if s.refusal != nil && context.Cause(s.ctx) == s.refusal {
		return s.refusal
	}
	return err
}

func (s guardedStream) SendMsg(m any) error {
	create := m.(*pb.WatchRequest).GetCreateRequest()
	if _, rest, private := strings.Cut(string(create.GetKey()), "private/"); private && !strings.HasPrefix(rest, s.tenant) {
		if s.refusal != nil {
			s.end(s.refusal)
			return nil
		}
		create.RangeEnd = create.Key // an empty range
	}
	return s.ClientStream.SendMsg(m)
}

// hold takes a lock for the tenant, and returns the context of the hold.
func (g *gateway) hold(tenant, name string) context.Context {
	m := concurrency.NewMutex(g.session, name)
	assert.NoError(g.t, m.Lock(inHeader.attach(context.Background(), tenant)))
	return m.Ctx()
}

func (g *gateway) evict(tenant string) {
	_, err := g.outside.Delete(g.t.Context(), tenant+"/", clientv3.WithPrefix())
	require.NoError(g.t, err)
}

// With a password, each stream costs a login.
func TestHolders_WithMetadataShareAStream(t *testing.T) {
	withGateway(t, true, func(t *testing.T, g *gateway) {
		for i := range 30 {
			ctx := metadata.AppendToOutgoingContext(inHeader.attach(t.Context(), "red"), "x-user-id", fmt.Sprint(i))
			require.Error(t, concurrency.NewMutex(g.session, name).Do(ctx, func(held context.Context) error {
				time.Sleep(500 * time.Millisecond)
				require.NoError(t, held.Err())

				g.evict("red")
				time.Sleep(time.Second)
				require.Error(t, held.Err(), "the borrowed stream delivers the event")
				return nil
			}))
		}
		require.EqualValues(t, 1, g.opened.Load())
	})
}

// A server or proxy allows only so many streams on a connection.
func TestHolders_WithMetadataKeepFewStreamsOpen(t *testing.T) {
	for _, waits := range []bool{false, true} {
		t.Run(fmt.Sprint("waits=", waits), func(t *testing.T) {
			withGateway(t, false, func(t *testing.T, g *gateway) {
				var all sync.WaitGroup
				for i := range 100 {
					tenant := fmt.Sprint("tenant", i)
					ahead := tenant + "/" + name + "/holder"
					if waits {
						_, err := g.outside.Put(t.Context(), ahead, "")
						require.NoError(t, err)
						time.AfterFunc(time.Second, func() {
							_, err := g.outside.Delete(t.Context(), ahead)
							assert.NoError(t, err)
						})
					}
					all.Go(func() { g.hold(tenant, name) })
				}
				all.Wait()
				time.Sleep(time.Second)
				require.LessOrEqual(t, g.open.Load(), int64(20))
			})
		})
	}
}

func TestHolders_OnTheStreamOfAnotherTenant(t *testing.T) {
	withGateway(t, true, func(t *testing.T, g *gateway) {
		red := g.hold("red", name)
		time.Sleep(time.Second)
		blue := g.hold("blue", name)
		time.Sleep(time.Second)
		require.EqualValues(t, 1, g.opened.Load())

		g.evict("red")
		time.Sleep(2 * time.Minute)
		require.Error(t, red.Err())
		require.NoError(t, context.Cause(blue), "neither red's event nor an audit of red's keys counts")

		g.evict("blue")
		time.Sleep(31 * time.Second)
		require.Error(t, blue.Err(), "an audit shows the eviction")
	})
}

func TestHolders_OfOneTenantShareTheirAudits(t *testing.T) {
	withGateway(t, true, func(t *testing.T, g *gateway) {
		if g.kind != "plain" {
			return // the program can tell the calls apart
		}
		g.hold("red", name)
		time.Sleep(time.Second)
		for i := range 100 {
			g.hold("blue", fmt.Sprint(name, i))
		}
		time.Sleep(time.Minute)

		g.routed.Store(0)
		time.Sleep(time.Minute)
		require.LessOrEqual(t, g.routed.Load(), int64(6))
	})
}

func TestHolders_ThatMayNotBorrowKeepAStreamForEachTenant(t *testing.T) {
	withGateway(t, true, func(t *testing.T, g *gateway) {
		for _, tenant := range slices.Repeat([]string{"red", "blue"}, 10) {
			held := g.hold(tenant, "private/"+tenant)
			time.Sleep(time.Second)
			require.NoError(t, context.Cause(held))
			g.evict(tenant)
			time.Sleep(time.Second)
			require.Error(t, held.Err())
		}
		require.EqualValues(t, 2, g.opened.Load())
	})
}

func TestHolders_StopBorrowingIfThatEndsStreams(t *testing.T) {
	const tenants = 5
	// Each stream that ends is opened again. PermissionDenied ends one in all, and another code one for each holder.
	for code, ended := range map[codes.Code]int{codes.PermissionDenied: 1, codes.Aborted: tenants} {
		t.Run(code.String(), func(t *testing.T) {
			withGateway(t, true, func(t *testing.T, g *gateway) {
				g.refusal = status.Error(code, "not your key")
				_, err := g.outside.Put(t.Context(), "red/"+name+"/holder", "")
				require.NoError(t, err)
				var waiter sync.WaitGroup
				waiter.Go(func() { g.hold("red", name) })

				holds := make(map[string]context.Context)
				for i := range tenants {
					time.Sleep(5 * time.Second)
					tenant := fmt.Sprint("tenant", i)
					holds[tenant] = g.hold(tenant, "private/"+tenant)
				}
				time.Sleep(time.Minute)
				assert.LessOrEqual(t, g.opened.Load(), int64(1+tenants+ended))

				for tenant, held := range holds {
					assert.NoError(t, context.Cause(held))
					g.evict(tenant)
					time.Sleep(time.Second)
					assert.Error(t, held.Err())
				}
				_, err = g.outside.Delete(t.Context(), "red/"+name+"/holder")
				require.NoError(t, err)
				waiter.Wait()
			})
		})
	}
}
