package api_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// A release may join for the next call of its process in the same request. These tests disturb that hand-over.

func TestLocksHandOver_WriterWaitsForOtherSharers(t *testing.T) {
	t.Parallel()
	for name, sharing := range map[string]concurrency.LockOption{"Shared": concurrency.Shared(), "Permits": concurrency.Permits(2)} {
		t.Run(name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				ours, theirs := mustAcquire(t, s.Locks, "lock", sharing), mustAcquire(t, openLocks(t, s.outside), "lock", sharing)
				writer := s.start("lock")
				require.NoError(t, ours.Release(t.Context()))
				etcdtest.RequireBlocked(t, writer)
				require.NoError(t, theirs.Release(t.Context()))
				require.NoError(t, writer.Wait(t))
			})
		})
	}
}

// refuseJoins refuses all transactions that put a key.
func refuseJoins(_ context.Context, txn *pb.TxnRequest) error {
	if keysPut(txn) != nil {
		return rpctypes.ErrGRPCPermissionDenied
	}
	return nil
}

func TestLocksHandOver_RefusalHidesNoLoss(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		var next *etcdtest.Call
		require.ErrorIs(t, p.Do(t.Context(), "lock", func(ctx context.Context, held *concurrency.Held) error {
			next = etcdtest.Go(func() error { return p.Do(t.Context(), "lock", noWork) })
			p.setGateway(refuseJoins)
			_, err := s.outside.Delete(ctx, held.Key())
			synctest.Wait()
			return err
		}), concurrency.ErrKeyDeleted)
		require.ErrorIs(t, next.Wait(t), rpctypes.ErrPermissionDenied)
	})
}

// A proxy repeats the hand-over, so the client sees a refusal although the next call's key is there.
func TestLocksHandOver_RepeatedForACallThatFailsLeavesNoKey(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		held := mustAcquire(t, p.Locks, "lock")
		next := startBlocked(t, t.Context(), viaLocks()(t, p, "lock").take)
		p.setGateway(func(_ context.Context, txn *pb.TxnRequest) error {
			p.setGateway(refuseJoins)
			s.repeat([]*pb.TxnRequest{txn})
			return nil
		})

		_ = held.Release(t.Context()) // it can't know who has deleted its key
		require.ErrorIs(t, next.Wait(t), rpctypes.ErrPermissionDenied)
		s.Sleep(time.Second)
		require.Empty(t, etcdtest.Keys(t, s.outside, "lock/"))
	})
}

// The hand-over sees the leftover when the context of the release can serve no further request.
func TestLocksHandOver_OfACanceledReleaseWaitsForNoLeftover(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		l := lockTestIn(s.Bubble, "lock")
		locks := openLocks(t, l.client)
		held := mustAcquire(t, locks, l.name)
		current, err := locks.Session(t.Context())
		require.NoError(t, err)
		l.put(t, withHighIndex(held.Key()), current.Lease())
		next := startBlocked(t, t.Context(), func(ctx context.Context) error { return locks.Do(ctx, l.name, noWork) })

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		l.faults.After(fault.Txn, 1, func(error) { cancel() })
		require.NoError(t, held.Release(ctx))
		require.NoError(t, next.Wait(t))
	})
}

// The evicted holder keeps the next call in the backlog, and leaves room in etcd for it and for a leftover.
func TestLocksHandOver_BehindALeftoverGivesATrueToken(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		l, permits := &lockTest{outside: s.outside}, concurrency.Permits(2)
		first, evicted := mustAcquire(t, s.Locks, "lock", permits), mustAcquire(t, s.Locks, "lock", permits)
		l.delete(t, evicted.Key())
		l.put(t, withHighIndex(first.Key()), s.current().Lease())

		next := startBlocked(t, t.Context(), func(ctx context.Context) error {
			return s.Do(ctx, "lock", func(_ context.Context, held *concurrency.Held) error {
				assert.Greater(t, held.Token(), evicted.Token())
				return nil
			}, permits)
		})
		require.NoError(t, first.Release(t.Context()))
		require.NoError(t, next.Wait(t))
	})
}

// The next call gives up while the hand-over is in flight, and another process gets the lock and keeps it.
func TestLocksHandOver_ToNobodyKeepsNoCloseWaiting(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		held := mustAcquire(t, p.Locks, "lock")
		rival := startBlocked(t, t.Context(), lockOf(session(t, s.outside), "lock").take)
		ctx, giveUp := context.WithCancel(t.Context())
		next := startBlocked(t, ctx, viaLocks()(t, p, "lock").take)
		p.setGateway(func(context.Context, *pb.TxnRequest) error {
			p.setGateway(nil)
			giveUp()
			require.ErrorIs(t, next.Wait(t), context.Canceled)
			return nil
		})

		require.NoError(t, held.Release(t.Context()))
		require.NoError(t, rival.Wait(t))
		require.NoError(t, within(t, time.Second, func() error { return p.Close(context.Background()) }))
	})
}
