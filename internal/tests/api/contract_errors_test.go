package api_test

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// In each case the first call learns from the server that the lease is gone, and the second knows it.
func TestErrors_ExpiredSession(t *testing.T) {
	t.Parallel()
	twice := func(t *testing.T, l *lockTest, call func(context.Context) error, check func(testing.TB, error)) {
		t.Helper()
		etcdtest.Settle()
		revoke(t, l.outside, l.session)
		for range 2 {
			check(t, call(t.Context()))
			require.ErrorIs(t, context.Cause(l.session.Ctx()), concurrency.ErrSessionExpired)
		}
	}
	// Programs compare the errors of upstream's methods with ==.
	bare := func(tb testing.TB, err error) { require.Equal(tb, rpctypes.ErrLeaseNotFound, err) }
	ownKinds := append(slices.Clone(guardedKinds), localMutexKind)

	t.Run("Lock", func(t *testing.T) {
		eachLock(t, upstreamKinds, func(t *testing.T, l *lockTest, h holder) { twice(t, l, h.take, bare) })
		eachLock(t, ownKinds, func(t *testing.T, l *lockTest, h holder) { twice(t, l, h.take, requireExpired) })
	})
	t.Run("TryLock", func(t *testing.T) {
		eachLock(t, []lockKind{mutexKind}, func(t *testing.T, l *lockTest, h holder) { twice(t, l, h.try, bare) })
		eachLock(t, ownKinds, func(t *testing.T, l *lockTest, h holder) { twice(t, l, h.try, requireExpired) })
	})
	t.Run("Do", func(t *testing.T) {
		eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
			twice(t, l, func(ctx context.Context) error { return h.during(ctx, mustNotRun(t)) }, requireExpired)
		})
	})
	t.Run("DoubleBarrier.Enter", func(t *testing.T) {
		virtualLockTest(t, func(t *testing.T, l *lockTest) {
			twice(t, l, concurrency.NewDoubleBarrier(l.session, l.name, 1).Enter, requireExpired)
		})
	})
	t.Run("Barrier.HoldWith", func(t *testing.T) {
		virtualLockTest(t, func(t *testing.T, l *lockTest) {
			b := concurrency.NewBarrier(l.client, l.name)
			twice(t, l, func(ctx context.Context) error { return b.HoldWith(ctx, l.session) }, requireExpired)
		})
	})
}

func TestErrors_DoStartsWithLoss(t *testing.T) {
	t.Parallel()
	l := newLockTest(t)
	failed := errors.New("can't write\nthe report")
	err := l.mutex.Do(t.Context(), func(ctx context.Context) error {
		l.delete(t, l.mutex.Key())
		<-ctx.Done()
		return failed
	})
	require.EqualError(t, err, "mutex: session is expired: the key was deleted; can't write; the report")
	require.ErrorIs(t, err, failed)
	require.ErrorIs(t, err, concurrency.ErrKeyDeleted)
}
