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
				place := etcdtest.Keys(t, s.outside, "lock/")[1].CreateRevision
				giveUp()
				require.ErrorIs(t, first.Wait(t), context.Canceled)
				late, _ := start(c.denied) // which proves its permission on arrival
				require.ErrorIs(t, late.Wait(t), rpctypes.ErrPermissionDenied)
				require.Equal(t, place, etcdtest.Keys(t, s.outside, "lock/")[1].CreateRevision)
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

// The call has inherited a place, and the session is lost while it proves its permission.
func TestCredentials_PlaceIsLostDuringTheProof(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process", concurrency.WithTTL(5))
		held := mustAcquire(t, s.Locks, "lock")
		ctx, giveUp := context.WithCancel(t.Context())
		startBlocked(t, ctx, func(ctx context.Context) error { return p.Do(ctx, "lock", noWork) })
		var token int64
		heir := startBlocked(t, metadata.AppendToOutgoingContext(t.Context(), "request", "7"), func(ctx context.Context) error {
			return p.Do(ctx, "lock", func(_ context.Context, held *concurrency.Held) error {
				token = held.Token()
				return nil
			})
		})
		giveUp()
		etcdtest.Settle()
		p.setGateway(func(context.Context, *pb.TxnRequest) error {
			p.setGateway(nil)
			p.network.Stall(10 * time.Second)
			return nil
		})
		require.NoError(t, held.Release(t.Context()))
		rival := mustAcquire(t, s.Locks, "lock")
		s.Sleep(time.Minute)
		etcdtest.RequireBlocked(t, heir)
		require.NoError(t, rival.Release(t.Context()))
		require.NoError(t, heir.Wait(t))
		require.Greater(t, token, rival.Token())
		require.NoError(t, p.try(t))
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

// The call gets its place while it proves its permission on arrival, and nothing watches the key meanwhile.
func TestCredentials_PlaceIsLostDuringAnEarlyProof(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		held := mustAcquire(t, p.Locks, "lock")
		require.ErrorIs(t, p.try(t), concurrency.ErrLocked)
		proven := make(chan struct{})
		p.setGateway(func(context.Context, *pb.TxnRequest) error {
			p.setGateway(nil)
			<-proven
			return nil
		})
		call := startBlocked(t, metadata.AppendToOutgoingContext(t.Context(), "request", "7"), func(ctx context.Context) error {
			return p.Do(ctx, "lock", noWork)
		})
		require.NoError(t, held.Release(t.Context()))
		etcdtest.Settle()
		_, err := s.outside.Delete(t.Context(), string(etcdtest.WaitKeys(t, s.outside, "lock/", 1)[0].Key))
		require.NoError(t, err)
		rival := mustAcquire(t, s.Locks, "lock")
		close(proven)
		etcdtest.RequireBlocked(t, call)
		require.NoError(t, rival.Release(t.Context()))
		require.NoError(t, call.Wait(t))
	})
}

// The call inherits a place during its early proof. A gateway delays its requests for longer than a proof may take, so
// only a join of its own can get it the lock.
func TestCredentials_SlowUserGetsTheLockAfterAnEarlyProof(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		held := mustAcquire(t, p.Locks, "lock")
		require.ErrorIs(t, p.try(t), concurrency.ErrLocked)
		p.setGateway(func(ctx context.Context, _ *pb.TxnRequest) error {
			if md, _ := metadata.FromOutgoingContext(ctx); md["user"] != nil {
				select {
				case <-time.After(13 * time.Second):
				case <-ctx.Done():
				}
			}
			return ctx.Err()
		})
		ctx, cancel := context.WithTimeout(asUser(t, "guest"), 3*time.Minute)
		defer cancel()
		first, giveUp := context.WithCancel(t.Context())
		startBlocked(t, first, func(ctx context.Context) error { return p.Do(ctx, "lock", noWork) })
		var rival *concurrency.Held
		waits := startBlocked(t, t.Context(), func(ctx context.Context) (err error) {
			rival, err = s.Acquire(ctx, "lock")
			return err
		})
		require.NoError(t, held.Release(t.Context()))
		require.NoError(t, waits.Wait(t))
		guest := etcdtest.Go(func() error { return p.Do(ctx, "lock", noWork) })
		etcdtest.Settle()
		giveUp()
		etcdtest.Settle()
		require.NoError(t, rival.Release(t.Context()))
		s.Sleep(3 * time.Minute)
		require.NoError(t, guest.Wait(t))
	})
}

func TestCredentials_EarlyProofWithoutASessionTimesOut(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process", concurrency.WithTTL(5))
		held := mustAcquire(t, p.Locks, "lock")
		require.ErrorIs(t, p.try(t), concurrency.ErrLocked)
		p.network.Stall(20 * time.Second)
		<-held.Ctx().Done()

		ctx, cancel := context.WithTimeout(asUser(t, "guest"), 5*time.Second)
		defer cancel()
		require.ErrorIs(t, p.Do(ctx, "lock", noWork), context.DeadlineExceeded)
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

// A wait that has failed is repeated with the call's credentials, but not if the key is gone.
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

// A gateway holds up all requests of one user. The older call is served first, so the two readers keep swapping places, and
// the user gets back its first place after the other call has joined with it.
func TestCredentials_AreProvenForAPlaceThatComesBack(t *testing.T) {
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
		giveUp()
		requireNotAcquired(t, guest.Wait(t), context.Canceled)
		require.NoError(t, next.Wait(t))
	})
}
