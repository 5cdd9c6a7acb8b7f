package api_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// waysNotToHold leave a handle without its lock. They return the key that it has lost, if any.
var waysNotToHold = map[string]func(t *testing.T, l *lockTest, h holder) (lost string){
	"released": func(t *testing.T, _ *lockTest, h holder) string {
		require.NoError(t, h.take(t.Context()))
		require.NoError(t, h.giveBack(t.Context()))
		return ""
	},
	"gave up": func(t *testing.T, l *lockTest, h holder) string {
		l.heldByOpponent(t)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Error(t, h.take(ctx))
		if h.try != nil {
			require.Equal(t, concurrency.ErrLocked, h.try(t.Context()))
		}
		return ""
	},
	"waiting": func(t *testing.T, l *lockTest, h holder) string {
		l.heldByOpponent(t)
		startBlocked(t, t.Context(), h.take)
		return ""
	},
	"evicted": func(t *testing.T, l *lockTest, h holder) string {
		require.NoError(t, h.take(t.Context()))
		key, held := h.Key(), h.Ctx()
		l.delete(t, key)
		requireClosed(t, held.Done(), "the lock")
		return key
	},
	"expired": func(t *testing.T, l *lockTest, h holder) string {
		require.NoError(t, h.take(t.Context()))
		key := h.Key()
		l.network.Stall(2 * l.session.TTL())
		time.Sleep(2 * l.session.TTL())
		return key
	},
}

// Programs delete what is below Key, and compare its create revision with Rev.
func TestAccessors_AreHarmlessWithoutTheLock(t *testing.T) {
	t.Parallel()
	for how, end := range waysNotToHold {
		t.Run(how, func(t *testing.T) {
			eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
				lost := end(t, l, h)
				switch {
				case lost != "":
					require.Equal(t, lost, h.Key())
				case l.kind.name == electionKind.name:
					require.Empty(t, h.Key(), "as upstream documents")
				default:
					require.Equal(t, unheldKey, h.Key())
				}
				requireFalseEverywhere(t, l.outside, clientv3.Compare(clientv3.CreateRevision(h.Key()), "=", h.Rev()))
			})
		})
	}
}

func TestAccessors_OfANewHandle(t *testing.T) {
	t.Parallel()
	eachLock(t, handleKinds, func(t *testing.T, l *lockTest, h holder) {
		likeUpstream := slices.ContainsFunc(upstreamKinds, func(k lockKind) bool { return k.name == l.kind.name })
		require.Equal(t, likeUpstream, h.Key() == "")
		if l.kind.name != electionKind.name { // upstream's has the revision 0 too
			requireFalseEverywhere(t, l.outside, clientv3.Compare(clientv3.CreateRevision(h.Key()), "=", h.Rev()))
		}
	})
}

func TestAccessors_OfAHandleWithoutALockResumeNothing(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		takeRepeatedly(t, lockOf(l.session, l.name), 1)
		m := concurrency.ResumeMutex(l.session, l.name, unheldKey, unheldRev)
		require.Equal(t, concurrency.ErrLockReleased, m.Unlock(t.Context()))

		e := concurrency.ResumeElection(l.session, l.name, "", 7)
		requireFalseEverywhere(t, l.outside, clientv3.Compare(clientv3.CreateRevision(e.Key()), "=", e.Rev()))
	})
}

func TestGuard_OfAZeroHandleIsFalse(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		for _, guard := range append(new(concurrency.MultiMutex).IsOwner(),
			new(concurrency.Mutex).IsOwner(), new(concurrency.Election).IsLeader(), new(concurrency.RWMutex).IsOwner(),
			new(concurrency.Semaphore).IsOwner(), new(concurrency.LocalMutex).IsOwner(), new(concurrency.Held).IsOwner(),
		) {
			require.False(t, l.isTrue(t, guard))
			requireFalseEverywhere(t, l.outside, guard)
		}
	})
}

// requireFalseEverywhere requires that the guard lets no write through, with a namespace or without one.
func requireFalseEverywhere(t *testing.T, c *clientv3.Client, guard clientv3.Cmp) {
	t.Helper()
	for _, kv := range []clientv3.KV{c.KV, namespace.NewKV(c.KV, "app/")} {
		_, _ = kv.Txn(t.Context()).If(guard).Then(clientv3.OpPut("written", "")).Commit() // etcd rejects the empty key
	}
	require.Empty(t, append(etcdtest.Keys(t, c, "written"), etcdtest.Keys(t, c, "app/written")...))
}
