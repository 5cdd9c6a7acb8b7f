package api_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// Calls time out in an outage, and the reads of their keys wait for its end. Afterwards, one more call gives up.
func TestSweeper_IsPromptAfterAnOutage(t *testing.T) {
	t.Parallel()
	const roundTrip, outage = 2 * time.Millisecond, 3 * time.Second
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.network.SetRoundTrip(virtual.RoundTrip{Min: roundTrip, Max: roundTrip})
		lock := func(name string, timeout time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			return concurrency.NewMutex(l.session, name).Lock(ctx)
		}

		for _, kind := range []fault.Kind{fault.Get, fault.Txn} {
			l.faults.Refuse(kind, 1000, codes.Unavailable, "etcdserver: no leader")
		}
		time.AfterFunc(outage, l.faults.Clear)
		for n := range 4 { // each gets a read of its own
			go lock(fmt.Sprint("locks/", n), time.Duration(1+n)*10*time.Millisecond)
		}
		time.Sleep(outage + time.Second)

		require.ErrorIs(t, lock("locks/last", roundTrip*3/4), context.DeadlineExceeded)
		require.Empty(t, etcdtest.Keys(t, l.outside, "locks/"))
	})
}

func TestCleanup_HolderThatAsksAgainInAnOutageCanRelease(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, l := b.T(), lockTestIn(b, "lock")
		require.NoError(t, l.mutex.Lock(t.Context()))

		b.Server().Stop()
		require.Equal(t, concurrency.ErrSessionExpired, l.mutex.TryLock(t.Context()))
		require.NoError(t, l.mutex.Unlock(t.Context()))

		require.NoError(t, b.Server().Start())
		b.Sleep(5 * time.Second)
		require.Empty(t, etcdtest.Keys(t, l.outside, "lock/"))
	})
}

func TestCleanup_ThatHasGivenUpIsLeftToALaterSession(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, l := b.T(), lockTestIn(b, "lock", concurrency.WithTTL(10))
		readers := []*concurrency.RWMutex{l.rw(), l.rw()}
		for _, m := range readers {
			require.NoError(t, m.RLock(t.Context()))
		}

		b.Server().Stop()
		<-l.session.Done()
		for _, m := range readers {
			require.NoError(t, m.RUnlock(t.Context()))
		}
		require.Error(t, l.session.Close())
		require.NoError(t, b.Server().Start())

		m := concurrency.NewRWMutex(session(t, l.client, concurrency.WithLease(l.session.Lease())), "lock")
		require.NoError(t, m.RLock(t.Context()))
		require.NoError(t, m.RUnlock(t.Context()))
		etcdtest.Settle()
		require.Empty(t, etcdtest.Keys(t, l.outside, "lock/"))
	})
}
