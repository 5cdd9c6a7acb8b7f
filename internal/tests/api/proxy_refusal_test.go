package api_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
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
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// errNoRoute is what Envoy makes of the status 404.
var errNoRoute = status.Error(codes.Unimplemented, "")

// behindRefusingGateway returns a client whose requests fail with err while refusing is set. Streams go on.
func behindRefusingGateway(b *virtual.Bubble, err error) (c *clientv3.Client, network *virtual.Network, refusing *atomic.Bool) {
	refusing = new(atomic.Bool)
	c, network = b.Client("behind a gateway", grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		if refusing.Load() {
			return err
		}
		return invoke(ctx, method, req, reply, cc, opts...)
	}))
	return c, network, refusing
}

func TestRefusal_EndsOnlyIfConclusive(t *testing.T) {
	t.Parallel()
	conclusive := map[error]bool{
		errNoRoute:              false,
		rpctypes.ErrGRPCCorrupt: true,
		status.Error(codes.ResourceExhausted, "grpc: received message larger than max (2 vs. 1)"): true,
	}
	objections := []codes.Code{codes.Unauthenticated, codes.PermissionDenied, codes.InvalidArgument, codes.Unimplemented}
	for code := codes.Canceled; code <= codes.Unauthenticated; code++ {
		conclusive[status.Error(code, "refused")] = slices.Contains(objections, code)
	}

	for refusal, ends := range conclusive {
		t.Run(refusal.Error(), func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t := b.T()
				ctx := t.Context()
				c, _, refusing := behindRefusingGateway(b, refusal)
				holder := concurrency.NewMutex(session(t, c), "lock")
				require.NoError(t, holder.Lock(ctx))

				running := map[string]context.Context{"holder": holder.Ctx()}
				start := func(name string, wait func() error) {
					waiting, end := context.WithCancelCause(ctx)
					running[name] = waiting
					go func() { end(wait()) }()
				}
				waiter := concurrency.NewMutex(session(t, c), "lock")
				start("waiter", func() error { return waiter.Lock(ctx) })
				barrier := concurrency.NewBarrier(c, "barrier")
				require.NoError(t, barrier.Hold(ctx))
				start("barrier", func() error { return barrier.Wait(ctx) })
				double := concurrency.NewDoubleBarrier(session(t, c), "double", 2)
				start("double barrier", func() error { return double.Enter(ctx) })
				for _, name := range []string{"one candidate", "another candidate"} {
					work := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
					start(name, func() error { return concurrency.RunLeader(ctx, c, "job", name, work) })
				}
				start("observer", func() error {
					for _, err := range concurrency.LeadersOf(ctx, c, "lock") {
						if err != nil {
							return err
						}
					}
					return nil
				})
				b.Sleep(time.Second)

				refusing.Store(true)
				b.Sleep(35 * time.Second) // includes an audit
				refusing.Store(false)
				b.Sleep(5 * time.Second)
				for name, ctx := range running {
					require.Equal(t, ends, ctx.Err() != nil, "%s: %v", name, context.Cause(ctx))
				}

				_, err := c.Delete(ctx, "lock/", clientv3.WithPrefix())
				require.NoError(t, err)
				b.Sleep(time.Second)
				require.Error(t, holder.Ctx().Err(), "the key is still watched")
			})
		})
	}
}

var errRateLimit = status.Error(codes.ResourceExhausted, "rate limit")

func TestRefusal_LeavesAWaiterItsWatch(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		outside, _ := b.Client("outside")
		holder := concurrency.NewMutex(session(t, outside), "lock")
		require.NoError(t, holder.Lock(t.Context()))
		c, _, refusing := behindRefusingGateway(b, errRateLimit)
		waiting := startBlocked(t, t.Context(), concurrency.NewMutex(session(t, c), "lock").Lock)
		b.Sleep(time.Second)

		refusing.Store(true)
		b.Sleep(35 * time.Second) // includes an audit
		require.NoError(t, holder.Unlock(t.Context()))
		b.Sleep(time.Second)
		require.False(t, waiting.Running())
		require.NoError(t, waiting.Err())

		refusing.Store(false)
		b.Sleep(time.Second)
	})
}

func TestRefusal_EndsAHoldIfItLasts(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		c, _, refusing := behindRefusingGateway(b, errRateLimit)
		holder := concurrency.NewMutex(session(t, c), "lock")
		require.NoError(t, holder.Lock(t.Context()))
		held := holder.Ctx()
		b.Sleep(time.Second)

		refusing.Store(true)
		b.Sleep(2 * time.Minute)
		refusing.Store(false)
		b.Sleep(time.Second)
		require.ErrorIs(t, context.Cause(held), errRateLimit)
	})
}

func TestRefusal_ShortOnesDoNotAddUp(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		c, _, refusing := behindRefusingGateway(b, errRateLimit)
		holder := concurrency.NewMutex(session(t, c), "lock")
		require.NoError(t, holder.Lock(t.Context()))
		held := holder.Ctx()
		b.Sleep(time.Second)

		for range 5 {
			refusing.Store(true)
			b.Sleep(35 * time.Second) // includes an audit
			refusing.Store(false)
			b.Sleep(35 * time.Second)
		}
		require.NoError(t, context.Cause(held))
	})
}

func TestRefusal_EndsAHoldAlthoughOtherKeysCanBeRead(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		var refusing atomic.Bool
		c, _ := b.Client("behind a gateway", grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			if refusing.Load() && strings.Contains(fmt.Sprint(req), "unreadable/") {
				return errRateLimit
			}
			return invoke(ctx, method, req, reply, cc, opts...)
		}))
		s := session(t, c)
		holder := concurrency.NewMutex(s, "unreadable")
		require.NoError(t, holder.Lock(t.Context()))
		held := holder.Ctx()
		b.Sleep(time.Second)

		refusing.Store(true)
		for i := range 12 {
			other := concurrency.NewMutex(s, fmt.Sprint("other-", i))
			require.NoError(t, other.Lock(t.Context()))

			// The watch begins with a gap, so this key is audited at once, by itself.
			for range 2 {
				put, err := c.Put(t.Context(), "data", "")
				require.NoError(t, err)
				_, err = c.Compact(t.Context(), put.Header.Revision)
				require.NoError(t, err)
			}
			require.NoError(t, other.Ctx().Err())
			b.Sleep(10 * time.Second)
		}
		refusing.Store(false)
		require.ErrorIs(t, context.Cause(held), errRateLimit)
	})
}

func TestRefusal_EndsAHoldWhoseWatchHasAGap(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		outside, _ := b.Client("outside")
		c, network, refusing := behindRefusingGateway(b, errRateLimit)
		holder := concurrency.NewMutex(session(t, c), "lock")
		require.NoError(t, holder.Lock(t.Context()))
		held := holder.Ctx()
		b.Sleep(time.Second)

		refusing.Store(true)
		network.Cut()
		_, err := outside.Delete(t.Context(), "lock/", clientv3.WithPrefix())
		require.NoError(t, err)
		b.Sleep(2 * time.Second)
		refusing.Store(false)
		require.Error(t, held.Err())
	})
}

// A stubLease is a test double whose Revoke fails as a gateway without a route does.
type stubLease struct{ clientv3.Lease }

func (stubLease) Grant(_ context.Context, ttl int64) (*clientv3.LeaseGrantResponse, error) {
	return &clientv3.LeaseGrantResponse{ID: 1, TTL: ttl}, nil
}

func (stubLease) KeepAliveOnce(_ context.Context, id clientv3.LeaseID) (*clientv3.LeaseKeepAliveResponse, error) {
	return &clientv3.LeaseKeepAliveResponse{ID: id, TTL: 60}, nil
}

func (stubLease) Revoke(context.Context, clientv3.LeaseID) (*clientv3.LeaseRevokeResponse, error) {
	return nil, errNoRoute
}

func TestRefusal_ATestDoubleIsNoGateway(t *testing.T) {
	c := clientv3.NewCtxClient(t.Context())
	c.Lease = stubLease{}
	s, err := concurrency.NewSession(c)
	require.NoError(t, err)
	require.ErrorIs(t, s.Close(), errNoRoute)
}

func TestRefusal_NoRouteIsAnOutage(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		c, _, refusing := behindRefusingGateway(b, errNoRoute)
		refusing.Store(true)
		_, err := concurrency.NewSession(c, concurrency.WithTTL(5))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "no route")

		candidate, stop := runWithStatus(t, c, "mine")
		defer stop()
		refusing.Store(false)
		b.Sleep(time.Second)
		requireStatus(t, candidate, true, "mine")

		refusing.Store(true)
		b.Sleep(6 * time.Second)
		refusing.Store(false)
		requireStatus(t, candidate, true, "mine")
	})
}

func TestRefusal_NoRouteIsNoTestDouble(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		c, _, refusing := behindRefusingGateway(b, errNoRoute)
		counted(t, c)
		given := granted(t, c, 30)
		refusing.Store(true)
		time.AfterFunc(time.Second, func() { refusing.Store(false) })
		require.Equal(t, 30*time.Second, session(t, c, concurrency.WithLease(given)).TTL())
	})
}

// The holder can't watch its key, but it can read it.
func TestRefusal_OfAllWatchesHidesNoLoss(t *testing.T) {
	t.Parallel()
	eachLock(t, []lockKind{mutexKind, wrappedMutexKind}, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
		for n := range 100 {
			l.faults.BrokenWatch(1+n, rpctypes.ErrPermissionDenied)
		}
		held := h.Ctx()
		time.Sleep(time.Second)
		require.NoError(t, held.Err())

		l.delete(t, h.Key())
		time.Sleep(5 * time.Second)
		require.Equal(t, concurrency.ErrKeyDeleted, context.Cause(held))
	})
}

// Each stream of watches ends before the audit that it has begun gets its response.
func TestRefusal_OfAllWatchStreamsHidesNoLoss(t *testing.T) {
	t.Parallel()
	refuseWatches := func(
		ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		if strings.HasSuffix(method, "/Watch") {
			time.Sleep(time.Millisecond) // the gateway is nearer than etcd
			return nil, errNoRoute
		}
		return open(ctx, desc, cc, method, opts...)
	}
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		outside, _ := b.Client("outside")
		c, network := b.Client("behind a gateway", grpc.WithChainStreamInterceptor(refuseWatches))
		network.SetRoundTrip(virtual.RoundTrip{Min: 20 * time.Millisecond, Max: 20 * time.Millisecond})
		holder := concurrency.NewMutex(session(t, c), "lock")
		require.NoError(t, holder.Lock(t.Context()))
		held := holder.Ctx()
		b.Sleep(5 * time.Second)
		require.NoError(t, held.Err())

		_, err := outside.Delete(t.Context(), holder.Key())
		require.NoError(t, err)
		b.Sleep(5 * time.Second)
		require.Equal(t, concurrency.ErrKeyDeleted, context.Cause(held))
	})
}
