package api_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// A program that recovers from a panic of its interceptor must not be left with a key that blocks the lock.

func TestPanicOfTheClient_AfterTheJoinLeavesNoKey(t *testing.T) {
	t.Parallel()
	eachAcquisition(t, func(t *testing.T, l *lockTest, h holder) {
		l.faults.After(fault.Txn, 1, func(error) { panic(errWork) })
		require.Equal(t, errWork, supervised(func() { _ = h.take(t.Context()) }))
		l.waitCleanedUp(t)
	})
}

func TestPanicOfTheClient_BeforeTheReleaseLeavesNoKey(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		require.NoError(t, h.take(t.Context()))
		l.faults.Before(fault.Txn, 1, func() { panic(errWork) })
		require.Equal(t, errWork, supervised(func() { _ = h.giveBack(t.Context()) }))
		l.waitCleanedUp(t)
	})
}
