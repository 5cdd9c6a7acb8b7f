package api_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// searchTime is enough for a waiter's search for leftovers, and too short for an audit.
const searchTime = 12 * time.Second

// runSearch runs a test on a session whose waiters have to search a long queue.
func runSearch(t *testing.T, test func(t *testing.T, s *service, l *lockTest)) {
	runService(t, func(t *testing.T, s *service) { test(t, s, lockTestIn(s.Bubble, "lock")) })
}

// The first waiter cancels its search, because it gets to see the whole queue.
func TestSearch_FindsALeftoverAfterAnEarlierWait(t *testing.T) {
	runSearch(t, func(t *testing.T, s *service, l *lockTest) {
		leave := s.crowd()
		first := startBlocked(t, t.Context(), l.mutex.Lock)
		leave()
		require.NoError(t, first.Wait(t))
		require.NoError(t, l.mutex.Unlock(t.Context()))

		leftover := l.plantLeftover(t, readerOf)
		s.crowd()
		startBlocked(t, t.Context(), l.mutex.Lock)
		s.Sleep(searchTime)
		require.False(t, l.exists(t, leftover))
	})
}

// The first waiter gets to see all keys ahead of it, but the leftover is behind it.
func TestSearch_FindsALeftoverForTheSecondOfTwoWaiters(t *testing.T) {
	runSearch(t, func(t *testing.T, s *service, l *lockTest) {
		for i := range 10 {
			l.put(t, fmt.Sprint("lock/near", i), clientv3.NoLease)
		}
		leave := s.crowd()
		startBlocked(t, t.Context(), l.mutex.Lock)
		leftover := l.plantLeftover(t, permitOf(1))
		s.crowdUnder("lock/behind")
		startBlocked(t, t.Context(), l.rw().RLock)
		s.Sleep(time.Second)

		leave()
		etcdtest.Settle()
		for i := range 3 { // the first waiter reads the queue again
			l.delete(t, fmt.Sprint("lock/near", 9-i))
		}
		s.Sleep(searchTime)
		require.False(t, l.exists(t, leftover))
	})
}

// Each new connection makes the waiter plan a search, which must not put off the one that is planned already.
func TestSearch_FindsALeftoverWhileConnectionsKeepBreaking(t *testing.T) {
	runSearch(t, func(t *testing.T, s *service, l *lockTest) {
		leftover := l.plantLeftover(t, readerOf)
		s.crowd()
		startBlocked(t, t.Context(), l.mutex.Lock)
		for range 10 {
			l.network.Cut()
			s.bump()
			s.Sleep(2300 * time.Millisecond)
		}
		require.False(t, l.exists(t, leftover))
	})
}

func TestSearch_FindsALeftoverOfAnExtraSession(t *testing.T) {
	runSearch(t, func(t *testing.T, s *service, l *lockTest) {
		p := withRole(s)
		held := holdMany(t, p.Locks, 0, 40)
		for _, h := range held[:39] { // so that the next call gets the main session
			require.NoError(t, h.Release(t.Context()))
		}
		onExtra := etcdtest.Keys(t, s.outside, "locks/39/")[0]
		leftover := "lock" + withHighIndex(strings.TrimPrefix(string(onExtra.Key), "locks/39"))
		l.put(t, leftover, clientv3.LeaseID(onExtra.Lease))

		s.crowd()
		startBlocked(t, t.Context(), viaLocks()(t, p, "lock").take)
		s.Sleep(searchTime)
		require.False(t, l.exists(t, leftover))
	})
}

// Only a read of the key shows that it was inherited.
func TestSearch_FindsAnInheritedKeyAfterARefusedRead(t *testing.T) {
	runSearch(t, func(t *testing.T, s *service, l *lockTest) {
		name, lease := prefix(t), granted(t, l.outside, 60) // all servers in virtual time grant the same lease IDs
		inherited := fmt.Sprintf("%s/%x/suffix", name, lease)
		l.put(t, inherited, lease)
		s.crowdUnder(name + "/crowd")
		heir := concurrency.NewMutex(session(t, l.client, concurrency.WithLease(lease)), name)

		l.faults.Refuse(fault.Get, 2, codes.ResourceExhausted, "rate limit") // in the search of the join, and in the next
		startBlocked(t, t.Context(), heir.Lock)
		s.Sleep(searchTime)
		require.False(t, l.exists(t, inherited))
	})
}

// The search that a Mutex has planned leaves the Mutex's key alone, so the MultiMutex must not rely on it.
func TestSearch_OfAMultiMutexFindsTheKeyOfAMutex(t *testing.T) {
	runSearch(t, func(t *testing.T, s *service, l *lockTest) {
		l.name = prefix(t) // all servers in virtual time grant the same lease IDs
		leave := s.crowdUnder(l.name + "/crowd")
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Error(t, l.handle().Lock(short))
		s.Sleep(time.Second)
		leave()

		key := fmt.Sprintf("%s/%x", l.name, l.session.Lease())
		l.put(t, key, l.session.Lease()) // as a repeated join or a restore would
		s.crowdUnder(l.name + "/crowd")
		startBlocked(t, t.Context(), concurrency.NewMultiMutex(l.session, l.name, "other").Lock)
		s.Sleep(time.Minute)
		require.False(t, l.exists(t, key))
	})
}

func TestSearch_CostsTheUnlockOfAMultiMutexNoRequest(t *testing.T) {
	runSearch(t, func(t *testing.T, s *service, l *lockTest) {
		first, second := prefix(t)+"/first", prefix(t)+"/second"
		leave := s.crowdUnder(second + "/crowd")
		m := concurrency.NewMultiMutex(l.session, first, second)
		waiter := startBlocked(t, t.Context(), m.Lock)
		s.Sleep(searchTime)
		leave()
		require.NoError(t, waiter.Wait(t))

		l.faults.Reset()
		require.NoError(t, m.Unlock(t.Context()))
		s.Sleep(time.Second)
		require.Equal(t, 1, l.faults.Count(fault.Txn))
	})
}
