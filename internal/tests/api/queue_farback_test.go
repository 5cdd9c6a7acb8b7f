package api_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// crowd adds 40 keys to the queue of "lock", so that the next call waits far back. It returns a function that deletes them.
func (s *service) crowd() (leave func()) { return s.crowdUnder("lock/crowd") }

// crowdUnder is crowd with a prefix, which decides where the keys sort.
func (s *service) crowdUnder(prefix string) (leave func()) {
	t := s.T()
	for n := range 40 {
		_, err := s.outside.Put(t.Context(), fmt.Sprint(prefix, n), "")
		require.NoError(t, err)
	}
	return func() {
		_, err := s.outside.Delete(t.Context(), prefix, clientv3.WithPrefix())
		require.NoError(t, err)
	}
}

// reconnect cuts the connection, and writes meanwhile, so that the watches may have missed something.
func (s *service) reconnect(p *process) {
	p.network.Cut()
	s.bump()
	s.Sleep(10 * time.Second)
}

func TestFarBack_ReconnectReadsNoQueue(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p, leave := s.process("process"), s.crowd()
		call := startBlocked(t, t.Context(), viaSession(lockOf)(t, p, "lock").take)
		s.Sleep(10 * time.Second)
		p.sent()
		s.reconnect(p)

		txns, requests := p.sent()
		require.NotEmpty(t, txns)
		require.Len(t, txns, requests)
		for _, txn := range txns {
			for _, op := range txn.Success {
				require.NotEqual(t, "lock/", string(op.GetRequestRange().Key))
			}
		}
		leave()
		require.NoError(t, promptly(t, call))
	})
}

func TestFarBack_ReconnectMissesNoDeletion(t *testing.T) {
	eachKindAcrossRestores(t, func(t *testing.T, s *service, p *process, open func() holder) {
		leave := s.crowd()
		call := startBlocked(t, t.Context(), open().take)
		s.Sleep(time.Second)
		p.network.Cut()
		leave()
		require.NoError(t, promptly(t, call))
	})
}

// After the restore, the deletions have revisions that the waiter has seen before.
func TestFarBack_RevisionsGoBack(t *testing.T) {
	eachKindAcrossRestores(t, func(t *testing.T, s *service, p *process, open func() holder) {
		leave := s.crowd()
		call := startBlocked(t, t.Context(), open().take)
		restore := backUp(s.Bubble)
		s.reconnect(p)
		restore()
		s.Sleep(10 * time.Second)
		leave()
		require.NoError(t, promptly(t, call))
	})
}

// The waiter's key and the one that it watches are unchanged. But nobody else would delete the key that is back.
func TestFarBack_RestoreBringsALeftoverBack(t *testing.T) {
	t.Parallel()
	for name, kind := range map[string]func(*concurrency.Session, string) holder{
		"Mutex": lockOf, "Reader": readerOf, "Permit": permitOf(3), "MultiMutex": multiMutexOf,
	} {
		t.Run(name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				p := s.process("process")
				former := viaSession(readerOf)(t, p, "lock")
				require.NoError(t, former.take(t.Context()))
				leftover := former.Key()
				// A permit reads the keys beside its own, so the crowd has to sort between that and the leftover.
				leave := s.crowdUnder("lock/~q")
				call := startBlocked(t, t.Context(), viaSession(kind)(t, p, "lock").take)
				restore := backUp(s.Bubble)
				require.NoError(t, former.giveBack(t.Context()))
				s.Sleep(10 * time.Second)
				restore()
				s.bump()
				s.Sleep(15 * time.Second)

				resp, err := s.outside.Get(t.Context(), leftover)
				require.NoError(t, err)
				require.Empty(t, resp.Kvs)
				etcdtest.RequireBlocked(t, call)
				leave()
				require.NoError(t, promptly(t, call))
			})
		})
	}
}

// The restore replaces the waiter's ticket with an older one of the same key, at the head of the queue. A search skips that
// key, and no connection lasts until an audit.
func TestFarBack_FindsItsRestoredTicketWhileConnectionsKeepBreaking(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		l := lockTestIn(s.Bubble, "lock")
		require.NoError(t, l.mutex.Lock(t.Context()))
		s.crowd()
		restore := backUp(s.Bubble)
		require.NoError(t, l.mutex.Unlock(t.Context()))
		call := startBlocked(t, t.Context(), l.mutex.Lock)

		l.network.Stall(time.Second) // until the restored store has passed the revisions that the waiter has seen
		restore()
		s.bump()
		for cuts := 0; len(l.sessionKeys(t)) > 0; cuts++ {
			require.Less(t, cuts, 100, "the key blocks the queue for as long as the connections break")
			l.network.Cut()
			s.Sleep(2300 * time.Millisecond)
		}
		require.ErrorIs(t, promptly(t, call), concurrency.ErrSessionExpired)
		require.NoError(t, l.session.Ctx().Err(), "the key must go without the lease")
	})
}

func TestFarBack_PermitNoticesItsEviction(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		const ahead = 40
		rivals := session(t, s.outside)
		for range ahead {
			go concurrency.NewSemaphore(rivals, "lock", 2).Acquire(t.Context())
		}
		etcdtest.WaitKeys(t, s.outside, "lock/", ahead)

		for _, unseen := range []bool{false, true} {
			call := startBlocked(t, t.Context(), concurrency.NewSemaphore(session(t, s.client), "lock", 2).Acquire)
			if unseen {
				s.network.Stall(100 * time.Millisecond)
				s.network.Cut()
			}
			_, err := s.outside.Delete(t.Context(), string(etcdtest.Keys(t, s.outside, "lock/")[ahead].Key))
			require.NoError(t, err)
			require.ErrorIs(t, promptly(t, call), concurrency.ErrSessionExpired)
		}
	})
}

// The waiter has seen the whole queue, so it plans no search that would find the leftover.
func TestFarBack_RestoreBringsALeftoverBackToAShortQueue(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		l := lockTestIn(s.Bubble, "lock")
		former := readerOf(l.session, l.name)
		require.NoError(t, former.take(t.Context()))
		leftover := former.Key()
		for n := range 10 {
			l.put(t, fmt.Sprint("lock/rival", n), clientv3.NoLease)
		}
		startBlocked(t, t.Context(), l.mutex.Lock)
		restore := backUp(s.Bubble)
		s.Sleep(time.Second)
		require.NoError(t, former.giveBack(t.Context()))
		restore()
		s.bump()

		s.Sleep(searchTime)
		require.False(t, l.exists(t, leftover))
	})
}
