package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// The tests in this file are about the values that programs make for their unit tests, without a server.

func TestNilSession_PanicsOnlyWhenNeeded(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	m, locker := concurrency.NewMutex(nil, "name"), concurrency.NewLocker(nil, "name")
	require.Empty(t, m.Key())
	require.EqualValues(t, unheldRev, m.Rev())
	require.Nil(t, m.Header())
	require.Error(t, m.Ctx().Err())
	require.Equal(t, concurrency.ErrLockReleased, m.Unlock(ctx))
	requireOurPanic(t, func() { _ = m.Lock(ctx) })
	requireOurPanic(t, func() { _ = m.TryLock(ctx) })
	requireOurPanic(t, func() { _ = m.Do(ctx, mustNotRun(t)) })
	requireOurPanic(t, locker.Lock)
	requireOurPanic(t, locker.Unlock)

	fresh, resumed := concurrency.NewElection(nil, "name"), concurrency.ResumeElection(nil, "name", "name/1", 7)
	for _, e := range []*concurrency.Election{fresh, resumed} {
		require.Nil(t, e.Header())
		require.Error(t, e.Ctx().Err())
		require.Equal(t, concurrency.ErrElectionNotLeader, e.Proclaim(ctx, ""))
		require.NoError(t, e.Resign(ctx))
		requireOurPanic(t, func() { _ = e.Campaign(ctx, "") })
		requireOurPanic(t, func() { _ = e.Lead(ctx, "", mustNotRun(t)) })
		requireOurPanic(t, func() { _, _ = e.Leader(ctx) })
		requireOurPanic(t, func() { e.Observe(ctx) })
	}
	require.Empty(t, fresh.Key())
	require.Zero(t, fresh.Rev())
	require.Equal(t, "name/1", resumed.Key())
	require.EqualValues(t, 7, resumed.Rev())
}

func TestNilSession_OtherConstructorsPanic(t *testing.T) {
	t.Parallel()
	for _, construct := range []func(){
		func() { concurrency.ResumeMutex(nil, "name", "", 0) },
		func() { concurrency.NewLocalMutex(nil, "name") },
		func() { concurrency.NewRWMutex(nil, "name") },
		func() { concurrency.NewSemaphore(nil, "name", 1) },
		func() { concurrency.NewMultiMutex(nil, "name") },
		func() { concurrency.NewDoubleBarrier(nil, "name", 1) },
	} {
		require.PanicsWithValue(t, "concurrency: nil session", construct)
	}
}

func TestNilLeaderStatus_Panics(t *testing.T) {
	t.Parallel()
	var status *concurrency.LeaderStatus
	for _, use := range []func(){
		func() { status.Leading() },
		func() { status.Leader() },
		func() { _ = status.Health() },
	} {
		require.PanicsWithValue(t, "concurrency: use of a nil *LeaderStatus", use)
	}
}

func TestHeld_ZeroValue(t *testing.T) {
	t.Parallel()
	var held concurrency.Held
	require.Zero(t, held.Token())
	require.Empty(t, held.Key())
	earliest := time.Now().Add(time.Minute)
	deadline := held.Deadline()
	require.WithinRange(t, deadline, earliest, time.Now().Add(time.Minute))
	require.NoError(t, held.Release(t.Context()))
	require.NoError(t, context.Cause(held.Ctx()))
	require.Nil(t, held.Ctx().Done())
}

func TestPlaceholders_NeverOwn(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		for _, kv := range []clientv3.KV{c.KV, namespace.NewKV(c.KV, "space/")} {
			put, err := kv.Put(t.Context(), "name/1", "")
			require.NoError(t, err)
			for what, owns := range map[string]clientv3.Cmp{
				"Held":           new(concurrency.Held).IsOwner(),
				"NewMutex":       concurrency.NewMutex(nil, "").IsOwner(),
				"NewElection":    concurrency.NewElection(nil, "name").IsLeader(),
				"ResumeElection": concurrency.ResumeElection(nil, "name", "name/1", put.Header.Revision).IsLeader(),
			} {
				resp, err := kv.Txn(t.Context()).If(owns).Commit()
				require.NoError(t, err, what)
				require.False(t, resp.Succeeded, what)
			}
		}
	})
}
