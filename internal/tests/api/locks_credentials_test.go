package api_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// A gateway lets only one user put keys. The user "" is the client itself.
func TestCredentials_NoCallBenefitsFromAnother(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ allowed, denied string }{{"", "guest"}, {"admin", "guest"}, {"admin", ""}} {
		t.Run(c.allowed+"-"+c.denied, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				p := s.process("process")
				p.setGateway(func(ctx context.Context, txn *pb.TxnRequest) error {
					md, _ := metadata.FromOutgoingContext(ctx)
					if user := append(md.Get("user"), "")[0]; user != c.allowed && keysPut(txn) != nil {
						return rpctypes.ErrGRPCPermissionDenied
					}
					return nil
				})
				start := func(user string) (*etcdtest.Call, context.CancelFunc) {
					ctx, cancel := context.WithCancel(t.Context())
					if user != "" {
						ctx = metadata.AppendToOutgoingContext(ctx, "user", user)
					}
					defer etcdtest.Settle()
					return etcdtest.Go(func() error { return p.Do(ctx, "lock", noWork) }), cancel
				}
				held := mustAcquire(t, s.Locks, "lock")
				first, giveUp := start(c.allowed)
				denied, _ := start(c.denied)
				last, _ := start(c.allowed)
				giveUp()
				require.ErrorIs(t, first.Wait(t), context.Canceled)
				require.NoError(t, held.Release(t.Context()))
				require.ErrorIs(t, denied.Wait(t), rpctypes.ErrPermissionDenied)
				require.NoError(t, last.Wait(t))
			})
		})
	}
}

// The client itself may do nothing, and the caller does not wait for the release.
func TestCredentials_ReleaseKeepsThemInTheBackground(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		p.setGateway(func(ctx context.Context, _ *pb.TxnRequest) error {
			if md, _ := metadata.FromOutgoingContext(ctx); !slices.Equal(md.Get("user"), []string{"admin"}) {
				return rpctypes.ErrGRPCPermissionDenied
			}
			return nil
		})
		ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(t.Context(), "user", "admin"))
		held, err := p.Acquire(ctx, "lock")
		require.NoError(t, err)
		cancel()
		require.NoError(t, held.Release(ctx))
		etcdtest.WaitKeys(t, s.outside, "lock/", 0)
	})
}

// A gateway finds one user's requests too many, for good.
func TestCredentials_OfACallThatHasGoneAreNotUsed(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		p.setGateway(func(ctx context.Context, _ *pb.TxnRequest) error {
			if md, _ := metadata.FromOutgoingContext(ctx); md["user"] != nil {
				return rpctypes.ErrGRPCRequestTooManyRequests
			}
			return nil
		})
		held := mustAcquire(t, p.Locks, "lock")
		do := func(ctx context.Context) error { return p.Do(ctx, "lock", noWork) }
		ctx, giveUp := context.WithCancel(metadata.AppendToOutgoingContext(t.Context(), "user", "greedy"))
		greedy, next := startBlocked(t, ctx, do), startBlocked(t, t.Context(), do)
		require.NoError(t, held.Release(t.Context()))
		s.Sleep(time.Second)
		giveUp()
		require.ErrorIs(t, greedy.Wait(t), context.Canceled)
		require.NoError(t, within(t, 2*time.Second, func() error { return next.Wait(t) }))
	})
}

// A gateway lets only the holder put keys, so its release must not join for the next call.
func TestCredentials_OfAReleaseGetNobodyTheLock(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		p.setGateway(func(ctx context.Context, txn *pb.TxnRequest) error {
			if md, _ := metadata.FromOutgoingContext(ctx); md["user"] != nil {
				return nil
			}
			return refuseJoins(ctx, txn)
		})
		var next *etcdtest.Call
		require.NoError(t, p.Do(asUser(t, "admin"), "lock", func(context.Context, *concurrency.Held) error {
			next = startBlocked(t, t.Context(), func(ctx context.Context) error { return p.Do(ctx, "lock", noWork) })
			return nil
		}))
		require.ErrorIs(t, next.Wait(t), rpctypes.ErrPermissionDenied)
	})
}

func TestCredentials_EvictedWaiterJoinsAgain(t *testing.T) {
	t.Parallel()
	for name, opts := range map[string][]concurrency.LockOption{
		"exclusive": nil, "Shared": {concurrency.Shared()}, "Permits": {concurrency.Permits(2)},
	} {
		t.Run(name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				l, held := &lockTest{outside: s.outside}, mustAcquire(t, s.process("other").Locks, "lock")
				waiter := startBlocked(t, asUser(t, "guest"), func(ctx context.Context) error {
					return s.Do(ctx, "lock", func(_ context.Context, held *concurrency.Held) error {
						assert.True(t, l.isTrue(t, held.IsOwner()))
						return nil
					}, opts...)
				})
				l.delete(t, string(etcdtest.Keys(t, s.outside, "lock/")[1].Key))
				etcdtest.Settle()
				require.NoError(t, held.Release(t.Context()))
				require.NoError(t, waiter.Wait(t))
			})
		})
	}
}

// A gateway holds up all requests of one reader. The other reader is younger, and must not trade places with it.
func TestCredentials_ReadersDoNotSwapPlaces(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		p.setGateway(func(ctx context.Context, _ *pb.TxnRequest) error {
			if md, _ := metadata.FromOutgoingContext(ctx); md["user"] != nil {
				<-ctx.Done()
			}
			return ctx.Err()
		})
		held := mustAcquire(t, p.Locks, "lock")
		read := func(ctx context.Context) error { return p.Do(ctx, "lock", noWork, concurrency.Shared()) }
		ctx, giveUp := context.WithCancel(asUser(t, "guest"))
		guest, next := startBlocked(t, ctx, read), startBlocked(t, t.Context(), read)
		require.NoError(t, held.Release(t.Context()))
		s.Sleep(time.Minute)
		require.NoError(t, next.Wait(t))
		giveUp()
		require.ErrorIs(t, guest.Wait(t), context.Canceled)
	})
}
