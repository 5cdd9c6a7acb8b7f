package api_test

import (
	"context"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// A refuser lets some requests to KV pass, and then denies all further ones.
type refuser struct{ allowed atomic.Int64 }

func (r *refuser) intercept(
	ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	if strings.HasPrefix(method, "/etcdserverpb.KV/") && r.allowed.Add(-1) < 0 {
		return rpctypes.ErrGRPCPermissionDenied
	}
	return invoke(ctx, method, req, resp, cc, opts...)
}

// refuseEachStep makes a call again and again, and lets one more of its requests pass each time, until it succeeds. Until then
// the call has to return the refusal, and its keys have to go when the refusal ends.
//
// prepare sets the scene, and returns what has to happen for the call to succeed.
func refuseEachStep(t *testing.T, prepare func(s *service, l *lockTest) (proceed func())) {
	t.Parallel()
	for _, k := range append(slices.Clone(unwrappedKinds), threePermitsKind) {
		t.Run(k.name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				r, l := &refuser{}, &lockTest{name: "lock", outside: s.outside}
				r.allowed.Store(math.MaxInt64)
				l.client, l.network = s.Client("refused", grpc.WithChainUnaryInterceptor(r.intercept))
				var h holder
				l.session, h = k.open(t, l.client, l.name)

				for allowed := range int64(20) {
					proceed := prepare(s, l)
					r.allowed.Store(allowed)
					call := etcdtest.Go(func() error { return h.take(t.Context()) })
					proceed()
					err := promptly(t, call)
					r.allowed.Store(math.MaxInt64)
					if err == nil {
						require.True(t, l.isTrue(t, h.owns()))
						return
					}

					require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)
					s.Sleep(10 * time.Second)
					require.Empty(t, l.sessionKeys(t), "with %d requests allowed", allowed)
				}
				t.Fatal("the call never succeeds")
			})
		})
	}
}

func TestRefusal_FailsAWaiterThatIsFarBack(t *testing.T) {
	refuseEachStep(t, func(s *service, l *lockTest) func() {
		leave := s.crowd()
		return func() {
			s.Sleep(time.Second)
			l.network.Cut()
			s.bump()
			s.Sleep(time.Second)
			leave()
		}
	})
}

func TestRefusal_FailsACallBehindItsLeftover(t *testing.T) {
	refuseEachStep(t, func(s *service, l *lockTest) func() {
		leftover := l.plantLeftover(s.T(), permitOf(1))
		return func() {
			etcdtest.Settle()
			_, err := s.outside.Delete(s.T().Context(), leftover) // a refused call may not have seen it
			require.NoError(s.T(), err)
		}
	})
}

// The call could only repeat its join for as long as the deletion is refused.
func TestRefusal_OfTheDeletionOfALeftoverFailsTheCall(t *testing.T) {
	t.Parallel()
	eachLock(t, unwrappedKinds, func(t *testing.T, l *lockTest, h holder) {
		l.plantLeftover(t, permitOf(1))
		l.faults.After(fault.Txn, 1, func(error) { l.deny(fault.Txn) })
		require.ErrorIs(t, h.take(t.Context()), rpctypes.ErrPermissionDenied)
	})
}

// The join finds the holder's key, and the read of the keys ahead is refused. That says nothing about who owns.
func TestRefusal_OfATryLeavesTheHolderItsLock(t *testing.T) {
	t.Parallel()
	eachLock(t, kindsNamed("Reader", "Semaphore", "MultiMutex"), func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
		l.faults.After(fault.Txn, 1, func(error) {
			l.deny(fault.Get)
			l.deny(fault.Txn)
		})
		require.Equal(t, rpctypes.ErrPermissionDenied, h.try(t.Context()))
		etcdtest.Settle()
		require.True(t, l.isTrue(t, h.owns()))
	})
}

// A MultiMutex has lost one of its keys, and releases the other while a call that would have deleted it is in flight.
func TestRefusal_OfALockDuringAReleaseLeavesNoKey(t *testing.T) {
	t.Parallel()
	eachLock(t, kindsNamed("MultiMutex"), func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
		held := h.Ctx()
		l.delete(t, h.Key())
		requireClosed(t, held.Done(), "the loss")
		etcdtest.Settle()

		join := l.faults.Hold(fault.Txn, 1)
		l.deny(fault.Txn)
		again := startBlocked(t, t.Context(), h.take)
		require.NoError(t, h.giveBack(t.Context()))
		join.Open()
		require.Equal(t, rpctypes.ErrPermissionDenied, again.Wait(t))
		l.waitCleanedUp(t)
	})
}
