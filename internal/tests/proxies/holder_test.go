//go:build check

package proxies

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestHolderKeepsItsLock(t *testing.T) { eachCase(t, holdThrough) }

// holdThrough holds a lock behind a proxy while a fault outlasts the TTL, and then hands it to a waiter.
func holdThrough(t *testing.T, s setup, f fault) {
	cluster, config := s.cluster, s.startProxy(t, s.endpoints)

	var renewer atomic.Uint64
	session := openSession(t, connect(t, config, recordRenewer(&renewer)))
	holder := concurrency.NewMutex(session, "lock")
	require.NoError(t, holder.Lock(t.Context()))
	held := holder.Ctx()

	waiter := concurrency.NewMutex(openSession(t, connect(t, config)), "lock")
	waiting := etcdtest.Go(func() error { return waiter.Lock(t.Context()) })
	queue := etcdtest.WaitKeys(t, session.Client(), "lock/", 2)

	victim := chooseVictim(t, cluster, &renewer, f)
	repair := f.inject(t, cluster, victim)
	began := time.Now()
	select {
	case <-held.Done():
		t.Fatalf("the lock was lost after %v: %v", time.Since(began), context.Cause(held))
	case <-waiting.Done():
		t.Fatalf("the waiter returned after %v: %v", time.Since(began), waiting.Err())
	case <-time.After(session.TTL() * 3 / 2): // a whole TTL after the proxy has noticed the fault
	}
	survivor := cluster.MemberClient(t, (victim+1)%members)
	require.Equal(t, queue, etcdtest.Keys(t, survivor, "lock/"))

	switch client := session.Client(); {
	case !f.hangs || s.proxy.checksHealth:
		require.Zero(t, failedReads(t, client), "reads still fail")
	case s.certs == "":
		require.NotZero(t, failedReads(t, client), "the page says that requests still go to a frozen member")
	default:
		// Each read that fails uses up a connection, and new ones fail in the handshake.
		etcdtest.Eventually(t, func() bool { return failedReads(t, client) == 0 }, "no connection to the frozen member is left")
	}

	require.NoError(t, repair())
	require.NoError(t, context.Cause(held))
	require.NoError(t, holder.Unlock(t.Context()))
	require.NoError(t, waiting.Wait(t))
}

// chooseVictim returns the member that renews the holder's lease, after making it the leader or a follower.
func chooseVictim(t *testing.T, cluster *etcdtest.Cluster, renewer *atomic.Uint64, f fault) int {
	t.Helper()
	ids := memberIDs(t, cluster)
	nextRenewer := func() int {
		renewer.Store(0)
		etcdtest.Eventually(t, func() bool { return renewer.Load() != 0 }, "a renewal is answered")
		return slices.Index(ids, renewer.Load())
	}

	victim := nextRenewer()
	f.prepare(t, cluster, victim)
	require.Equal(t, victim, nextRenewer(), "the renewals have moved, so the fault would miss the holder")
	return victim
}

// failedReads sends enough reads to reach each member twice, and counts those that fail.
func failedReads(t *testing.T, client *clientv3.Client) (failed int) {
	const reads = 2 * members
	for range reads {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		if _, err := client.Get(ctx, "key"); err != nil {
			failed++
		}
		cancel()
	}
	t.Logf("%d of %d reads failed at the end of the fault", failed, reads)
	return failed
}
