package tenants

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// In these tests, a call has a token of its user, which stops working. The client itself may still use the keys.

// A gate refuses the requests with a token once it is shut.
type gate struct {
	*process
	outside  *clientv3.Client
	token    label
	refusal  error
	shut     atomic.Bool
	strict   atomic.Bool // it also refuses requests without a token
	requests atomic.Int64
}

// freshToken is that of another user, whom a gate neither refuses nor counts.
const freshToken = "fresh"

var (
	errExpired   = status.Error(codes.Unauthenticated, "the token has expired")
	errThrottled = status.Error(codes.Unavailable, "over quota")
)

func newGate(b *virtual.Bubble, token label, refusal error) *gate {
	g := &gate{token: token, refusal: refusal}
	g.process = newProcess(b, "shared", grpc.WithChainUnaryInterceptor(g.invoke))
	g.outside, _ = b.Client("outside")
	b.T().Cleanup(func() { g.shut.Store(false) })
	return g
}

func (g *gate) invoke(
	ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	if g.token.read(ctx) == freshToken {
		return invoke(ctx, method, req, resp, cc, opts...)
	}

	g.requests.Add(1)
	if hasToken := g.token.read(ctx) != ""; g.shut.Load() && (hasToken || g.strict.Load()) {
		return g.refusal
	}
	return invoke(ctx, method, req, resp, cc, opts...)
}

func (g *gate) user() context.Context { return g.token.attach(context.Background(), "secret") }

// eachGate runs a test for each kind of lock, with the token in a value and in the metadata.
func eachGate(t *testing.T, refusal error, test func(t *testing.T, g *gate, l lock)) {
	for kind, open := range kinds {
		for where, token := range map[string]label{"value": inValue, "metadata": inMetadata("authorization")} {
			t.Run(kind+"/"+where, func(t *testing.T) {
				virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
					g := newGate(b, token, refusal)
					test(b.T(), g, open(g.process, name))
				})
			})
		}
	}
}

func TestExpiry_FailedWaitLeavesNoKey(t *testing.T) {
	for reason, refusal := range map[string]error{"expired": errExpired, "throttled": errThrottled, "other": errors.New("no grant")} {
		t.Run(reason, func(t *testing.T) {
			eachGate(t, refusal, func(t *testing.T, g *gate, l lock) {
				_, err := g.outside.Put(t.Context(), name+"/holder", "")
				require.NoError(t, err)
				time.AfterFunc(time.Second, func() { g.shut.Store(true) })

				ctx, cancel := context.WithTimeout(g.user(), 2*time.Second)
				defer cancel()
				require.Error(t, l.acquire(ctx))
				time.Sleep(15 * time.Second)
				require.Len(t, etcdtest.Keys(t, g.outside, "locks/"), 1)
			})
		})
	}
}

func TestExpiry_HolderKeepsItsLockAndLeavesNoKey(t *testing.T) {
	eachGate(t, errExpired, func(t *testing.T, g *gate, l lock) {
		_ = l.do(g.user(), func(ctx context.Context) error { // some kinds report that the release was refused
			g.shut.Store(true)
			time.Sleep(2 * time.Minute)
			g.network.Stall(31 * time.Second) // so that it includes an audit
			time.Sleep(2 * time.Minute)
			require.NoError(t, context.Cause(ctx))
			return nil
		})
		time.Sleep(time.Second)
		require.Empty(t, etcdtest.Keys(t, g.outside, "locks/"))
	})
}

// The watch gets no event, so only an audit can show the loss.
func TestExpiry_HolderStillLearnsOfALoss(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, g := b.T(), newGate(b, inValue, errExpired)
		g.client.Watcher = deafWatcher{g.client.Watcher}
		m := concurrency.NewMutex(g.session, name)
		require.NoError(t, m.Lock(g.user()))
		held := m.Ctx()
		g.shut.Store(true)
		time.Sleep(time.Minute)
		require.NoError(t, context.Cause(held))

		_, err := g.outside.Delete(t.Context(), m.Key())
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.Error(t, context.Cause(held))
	})
}

// The event comes on a borrowed stream, so it is only a reason for a read, which is never answered.
func TestExpiry_ThrottledHolderLearnsOfALoss(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, g := b.T(), newGate(b, inValue, errThrottled)
		g.client.Username = "shop" // so that a new stream counts as a login
		m := concurrency.NewMutex(g.session, name)
		require.NoError(t, m.Lock(g.user()))
		held := m.Ctx()
		time.Sleep(time.Second)
		g.shut.Store(true)

		_, err := g.outside.Delete(t.Context(), m.Key())
		require.NoError(t, err)
		time.Sleep(g.session.TTL() - time.Second)
		require.NoError(t, context.Cause(held), "an outage may delay the read for that long")
		time.Sleep(2 * time.Second)
		require.ErrorContains(t, context.Cause(held), "may have been deleted")
	})
}

// A deafWatcher watches keys that nobody writes.
type deafWatcher struct{ clientv3.Watcher }

func (w deafWatcher) Watch(ctx context.Context, key string, opts ...clientv3.OpOption) clientv3.WatchChan {
	return w.Watcher.Watch(ctx, "elsewhere/"+key, opts...)
}

func TestExpiry_CleanupEndsIfNothingCanConfirmIt(t *testing.T) {
	for outcome, strict := range map[string]bool{"the client finds no key": false, "the client is refused too": true} {
		t.Run(outcome, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, g := b.T(), newGate(b, inValue, errExpired)
				m := concurrency.NewMutex(g.session, name)
				require.NoError(t, m.Lock(g.user()))
				_, err := g.outside.Delete(t.Context(), m.Key())
				require.NoError(t, err)
				g.shut.Store(true)
				g.strict.Store(strict)
				require.ErrorIs(t, m.Unlock(g.user()), errExpired)

				other := concurrency.NewMutex(g.session, "other")
				for range 400 {
					time.Sleep(4 * time.Second)
					require.NoError(t, other.TryLock(g.token.attach(t.Context(), freshToken)))
				}
				g.requests.Store(0)
				time.Sleep(10 * time.Minute)
				require.Zero(t, g.requests.Load())
			})
		})
	}
}

func TestExpiry_CleanupOutlastsAGatewayThatRefusesEverything(t *testing.T) {
	eachGate(t, errExpired, func(t *testing.T, g *gate, l lock) {
		_ = l.do(g.user(), func(context.Context) error { // some kinds report that the release was refused
			g.shut.Store(true)
			g.strict.Store(true)
			return nil
		})
		time.Sleep(15 * time.Minute)
		g.requests.Store(0)
		time.Sleep(5 * time.Minute)
		require.Less(t, g.requests.Load(), int64(40))
		require.NotEmpty(t, etcdtest.Keys(t, g.outside, "locks/"))

		g.shut.Store(false)
		time.Sleep(g.session.TTL() + time.Second)
		require.Empty(t, etcdtest.Keys(t, g.outside, "locks/"))
	})
}

func TestExpiry_CleanupOutlastsARefusalByEtcd(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, g := b.T(), newGate(b, inValue, rpctypes.ErrGRPCPermissionDenied)
		m := concurrency.NewMutex(g.session, name)
		require.NoError(t, m.Lock(g.user()))
		g.shut.Store(true)
		g.strict.Store(true)
		require.ErrorIs(t, m.Unlock(g.user()), rpctypes.ErrPermissionDenied)

		time.Sleep(30 * time.Minute)
		g.shut.Store(false)
		time.Sleep(10 * time.Second)
		require.Empty(t, etcdtest.Keys(t, g.outside, "locks/"))
	})
}
