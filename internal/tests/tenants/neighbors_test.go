package tenants

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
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
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// In these tests, the requests of one tenant are slow, lost or refused. That must not harm another, which uses the same key.

// A trouble is called instead of a tenant's request, which it may send.
type trouble func(ctx context.Context, tenant string, isJoin bool, send func() error) error

// troubled returns a session of a client with tenants, whose unary requests go through the trouble.
func troubled(b *virtual.Bubble, name string, trouble trouble) *concurrency.Session {
	intercept := func(
		ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		txn, _ := req.(*pb.TxnRequest)
		isJoin := slices.ContainsFunc(txn.GetSuccess(), func(op *pb.RequestOp) bool { return op.GetRequestPut() != nil })
		return trouble(ctx, inValue.read(ctx), isJoin, func() error { return invoke(ctx, method, req, resp, cc, opts...) })
	}
	route := router(func(ctx context.Context) string { return inValue.read(ctx) + "/" })
	c, _ := b.SeenClient(context.Background(), name, append(route.dialOptions(), grpc.WithChainUnaryInterceptor(intercept))...)
	return newSession(b.T(), c)
}

func jitter(ctx context.Context, _ string, _ bool, send func() error) error {
	time.Sleep(rand.N(10 * time.Millisecond))
	err := send()
	time.Sleep(rand.N(10 * time.Millisecond))
	if ctx.Err() != nil {
		return status.FromContextError(ctx.Err()).Err()
	}
	return err
}

func throttle(throttled string, active *atomic.Bool) trouble {
	return func(_ context.Context, tenant string, _ bool, send func() error) error {
		if tenant == throttled && active.Load() {
			return status.Error(codes.Unavailable, "over quota")
		}
		return send()
	}
}

func as(tenant string) context.Context { return inValue.attach(context.Background(), tenant) }

func callWithin(timeout time.Duration, tenant string, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(as(tenant), timeout)
	defer cancel()
	return f(ctx)
}

func TestNeighbors_GiveUpAtRandom(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		outside, _ := b.Client("outside")
		hold := func(s *concurrency.Session, tenant string) {
			m := concurrency.NewMutex(s, name)
			acquire := []func(context.Context) error{m.Lock, m.Lock, m.Lock, m.TryLock}[rand.N(4)]
			if callWithin(rand.N(150*time.Millisecond), tenant, acquire) != nil {
				return
			}
			held := m.Ctx()
			time.Sleep(rand.N(80 * time.Millisecond))
			assert.NoError(t, context.Cause(held))
			if first, err := outside.Get(t.Context(), tenant+"/", clientv3.WithFirstCreate()...); assert.NoError(t, err) && assert.NotEmpty(t, first.Kvs) {
				assert.Equal(t, tenant+"/"+m.Key(), string(first.Kvs[0].Key))
			}
			_ = callWithin(rand.N(60*time.Millisecond), tenant, m.Unlock) // a cleanup follows a failure
		}

		var all sync.WaitGroup
		for _, s := range []*concurrency.Session{troubled(b, "first", jitter), troubled(b, "second", jitter)} {
			for i := range 4 {
				all.Go(func() {
					for range 60 {
						hold(s, fmt.Sprint("tenant", i))
					}
				})
			}
		}
		all.Wait()
		time.Sleep(10 * time.Minute)
		require.Empty(t, etcdtest.Keys(t, outside, "tenant"))
	})
}

// The sweeper sees blue's ticket before its join has a response, while red's call uses the key.
func TestNeighbors_HeldTicketIsNoLeftover(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		var joins atomic.Int64
		s := troubled(b, "shared", func(ctx context.Context, tenant string, isJoin bool, send func() error) error {
			if !isJoin {
				return send()
			}
			if joins.Add(1) == 1 {
				<-ctx.Done()
				return status.FromContextError(ctx.Err()).Err()
			}
			defer time.Sleep(map[string]time.Duration{"red": 600 * time.Millisecond, "blue": 700 * time.Millisecond}[tenant])
			return send()
		})
		require.Error(t, callWithin(50*time.Millisecond, "blue", concurrency.NewMutex(s, name).Lock))

		red := etcdtest.Go(func() error { return concurrency.NewMutex(s, name).Lock(as("red")) })
		time.Sleep(10 * time.Millisecond)
		require.NoError(t, concurrency.NewMutex(s, name).Lock(as("blue")))
		require.NoError(t, red.Wait(t))
		time.Sleep(time.Second)

		outside, _ := b.Client("outside")
		require.Len(t, etcdtest.Keys(t, outside, "blue/"), 1)
	})
}

// The sweeper finds blue's key while the response to red's join, which has put an older ticket, is in flight. Then red gives up.
func TestNeighbors_LeftoverHidesNoOlderOne(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		outside, _ := b.Client("outside")
		_, err := outside.Put(t.Context(), "red/"+name+"/holder", "")
		require.NoError(t, err)
		s := troubled(b, "shared", func(ctx context.Context, tenant string, isJoin bool, send func() error) error {
			err := send()
			if isJoin && tenant == "blue" {
				<-ctx.Done()
				return status.FromContextError(ctx.Err()).Err()
			}
			if isJoin {
				time.Sleep(50 * time.Millisecond)
			}
			return err
		})

		red := etcdtest.Go(func() error { return callWithin(60*time.Millisecond, "red", concurrency.NewMutex(s, name).Lock) })
		time.Sleep(10 * time.Millisecond)
		require.Error(t, callWithin(10*time.Millisecond, "blue", concurrency.NewMutex(s, name).Lock))
		require.Error(t, red.Wait(t))

		etcdtest.WaitKeys(t, outside, "blue/", 0)
		etcdtest.WaitKeys(t, outside, "red/", 1)
	})
}

// Each response to blue's join is outdated by a release of another tenant.
func TestNeighbors_BusyOnesStarveNobody(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		var late atomic.Bool
		s := troubled(b, "shared", func(_ context.Context, tenant string, _ bool, send func() error) error {
			if tenant == "blue" && !late.Swap(true) {
				defer time.Sleep(30 * time.Millisecond)
			}
			defer time.Sleep(5 * time.Millisecond)
			return send()
		})

		var all sync.WaitGroup
		defer all.Wait()
		var stop atomic.Bool
		defer stop.Store(true)
		for i := range 8 {
			time.Sleep(1700 * time.Microsecond)
			all.Go(func() {
				for !stop.Load() {
					assert.NoError(t, concurrency.NewMutex(s, name).Do(as(fmt.Sprint("red", i)), func(context.Context) error { return nil }))
				}
			})
		}
		time.Sleep(50 * time.Millisecond)
		require.NoError(t, callWithin(time.Second, "blue", concurrency.NewMutex(s, name).Lock))
	})
}

func TestNeighbors_ThrottledOneKeepsNoLeftover(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		var active atomic.Bool
		active.Store(true)
		s := troubled(b, "shared", throttle("blue", &active))
		outside, _ := b.Client("outside")
		_, err := outside.Put(t.Context(), "red/"+name+"/holder", "")
		require.NoError(t, err)

		blue := etcdtest.Go(func() error { return concurrency.NewMutex(s, name).Lock(as("blue")) })
		require.ErrorIs(t, callWithin(time.Second, "red", concurrency.NewMutex(s, name).Lock), context.DeadlineExceeded)
		time.Sleep(time.Minute)
		require.Len(t, etcdtest.Keys(t, outside, "red/"), 1)

		active.Store(false)
		require.NoError(t, blue.Wait(t))
	})
}

// Blue has borrowed red's stream, so only an audit shows its loss.
func TestNeighbors_ThrottledOneStopsNoAudits(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		var active atomic.Bool
		s := troubled(b, "shared", throttle("red", &active))
		s.Client().Username = "shop"
		var held context.Context
		for i, tenant := range append(slices.Repeat([]string{"red"}, 20), "blue") {
			m := concurrency.NewMutex(s, fmt.Sprint(name, i))
			require.NoError(t, m.Lock(as(tenant)))
			held = m.Ctx()
			time.Sleep(time.Second)
		}
		active.Store(true)
		time.Sleep(time.Minute)

		outside, _ := b.Client("outside")
		_, err := outside.Delete(t.Context(), "blue/", clientv3.WithPrefix())
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.ErrorIs(t, context.Cause(held), concurrency.ErrSessionExpired)
	})
}

func TestNeighbors_RefusalStaysWithItsTenant(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		outside, _ := b.Client("outside")
		_, err := outside.Put(t.Context(), "red/"+name+"/holder", "")
		require.NoError(t, err)
		locks := concurrency.NewLocks(troubled(b, "shared", jitter).Client())
		defer func() { assert.NoError(t, locks.Close(context.Background())) }()
		try := func(tenant string) error {
			return locks.Do(as(tenant), name, func(context.Context, *concurrency.Held) error { return nil }, concurrency.MaxWait(0))
		}
		require.NoError(t, try("blue"))

		var all sync.WaitGroup
		for range 2 {
			all.Go(func() { assert.ErrorIs(t, try("red"), concurrency.ErrLocked) })
			time.Sleep(time.Microsecond)
		}
		assert.NoError(t, try("blue"))
		all.Wait()
	})
}

// Red's release is slow, and blue takes the key meanwhile. Red's next call finds the old ticket, and helps to delete it.
func TestNeighbors_HelpWithAReleaseIsNoLoss(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		var releasing atomic.Bool
		s := troubled(b, "shared", func(_ context.Context, tenant string, isJoin bool, send func() error) error {
			if tenant == "red" && !isJoin && releasing.Swap(false) {
				time.Sleep(300 * time.Millisecond)
			}
			return send()
		})
		first := etcdtest.Go(func() error {
			return concurrency.NewMutex(s, name).Do(as("red"), func(context.Context) error {
				releasing.Store(true)
				return nil
			})
		})
		time.Sleep(50 * time.Millisecond)
		require.NoError(t, concurrency.NewMutex(s, name).Lock(as("blue")))
		require.NoError(t, concurrency.NewMutex(s, name).Lock(as("red")))
		require.NoError(t, first.Wait(t))
	})
}

func TestNeighbors_ThrottledAuditEndsWithItsHolder(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		var active atomic.Bool
		var requests atomic.Int64
		s := troubled(b, "shared", func(ctx context.Context, tenant string, isJoin bool, send func() error) error {
			if tenant == "red" {
				requests.Add(1)
			}
			return throttle("red", &active)(ctx, tenant, isJoin, send)
		})
		s.Client().Username = "shop"
		red := newSession(t, s.Client())
		for tenant, s := range map[string]*concurrency.Session{"blue": s, "red": red} {
			m := concurrency.NewMutex(s, name)
			require.NoError(t, m.Lock(as(tenant)))
			require.NoError(t, m.Ctx().Err())
		}
		active.Store(true)
		time.Sleep(2 * time.Minute)
		require.NoError(t, red.Close())
		time.Sleep(2 * time.Minute)

		requests.Store(0)
		time.Sleep(time.Minute)
		require.Zero(t, requests.Load())
	})
}
