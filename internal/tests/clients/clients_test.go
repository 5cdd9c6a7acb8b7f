//go:build check

package clients

import (
	"context"
	"strconv"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	upstream "go.etcd.io/etcd/client/v3/concurrency"

	"example.com/etcd/concurrency"
)

func (f fixture) session(t *testing.T) *concurrency.Session {
	s, err := concurrency.NewSession(f.client)
	require.NoError(t, err)
	t.Cleanup(s.Orphan)
	return s
}

func background(f func() error) <-chan error {
	done := make(chan error, 1)
	go func() { done <- f() }()
	return done
}

func concurrently(t *testing.T, n int, f func(i int) error) {
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { assert.NoError(t, f(i)) })
	}
	wg.Wait()
}

func TestMutex_WaitsForUpstreamAcrossRestart(t *testing.T) {
	eachClient(t, func(t *testing.T, f fixture) {
		s, err := upstream.NewSession(f.client)
		require.NoError(t, err)
		defer s.Orphan()
		holder, m := upstream.NewMutex(s, "lock"), concurrency.NewMutex(f.session(t), "lock")
		require.NoError(t, holder.Lock(f.ctx))
		require.ErrorIs(t, m.TryLock(f.ctx), concurrency.ErrLocked)
		locked := background(func() error { return m.Lock(f.ctx) })
		f.waitForKeys(t, "lock/", 2)

		f.server.stop(t)
		f.server.start(t)
		f.waitForKeys(t, "lock/", 2)
		require.Empty(t, locked)
		require.NoError(t, holder.Unlock(f.ctx))
		require.NoError(t, <-locked)
		require.ErrorIs(t, holder.TryLock(f.ctx), upstream.ErrLocked)
		require.NoError(t, m.Unlock(f.ctx))
		f.waitForKeys(t, "lock/", 0)
	})
}

func TestMutex_LossCancelsWork(t *testing.T) {
	eachClient(t, func(t *testing.T, f fixture) {
		m := concurrency.NewMutex(f.session(t), "lock")
		err := m.Do(f.ctx, func(ctx context.Context) error {
			_, err := f.client.Delete(f.ctx, m.Key())
			require.NoError(t, err)
			<-ctx.Done()
			return nil
		})
		require.ErrorIs(t, err, concurrency.ErrSessionExpired)
		require.NoError(t, f.ctx.Err())
	})
}

func TestSession_RenewsAndRevokes(t *testing.T) {
	eachClient(t, func(t *testing.T, f fixture) {
		s, err := concurrency.NewSession(f.client, concurrency.WithTTL(6))
		require.NoError(t, err)
		require.NoError(t, concurrency.NewMultiMutex(s, "lock-a", "lock-b").Lock(f.ctx))
		renewed := s.Deadline().Add(s.TTL() / 6)
		require.Eventually(t, func() bool { return s.Deadline().After(renewed) }, s.TTL(), s.TTL()/100)
		require.NoError(t, s.Close())
		f.waitForKeys(t, "lock", 0)
	})
}

func TestElection_ObserveFollowsLeaders(t *testing.T) {
	eachClient(t, func(t *testing.T, f fixture) {
		first, second := concurrency.NewElection(f.session(t), "e"), concurrency.NewElection(f.session(t), "e")
		leaders := second.Observe(f.ctx)
		expect := func(want string, resp *clientv3.GetResponse) { // a pointer with every client
			require.NotNil(t, resp)
			require.Equal(t, want, string(resp.Kvs[0].Value))
			require.GreaterOrEqual(t, resp.Header.Revision, resp.Kvs[0].ModRevision)
		}
		require.NoError(t, first.Campaign(f.ctx, "one"))
		expect("one", <-leaders)
		elected := background(func() error { return second.Campaign(f.ctx, "three") })
		f.waitForKeys(t, "e/", 2)
		require.NoError(t, first.Proclaim(f.ctx, "two"))
		expect("two", <-leaders)
		require.NoError(t, first.Resign(f.ctx))
		require.NoError(t, <-elected)
		expect("three", <-leaders)
	})
}

func TestSTM_ConflictsRangesAndRetry(t *testing.T) {
	eachClient(t, func(t *testing.T, f fixture) {
		transact := func(apply func(concurrency.STM), opts ...concurrency.STMOption) error {
			_, err := concurrency.NewSTM(f.client, func(s concurrency.STM) error { apply(s); return nil },
				append(opts, concurrency.WithAbortContext(f.ctx))...)
			return err
		}
		// Each transaction waits until those with lower numbers have committed.
		concurrently(t, 16, func(i int) error {
			return transact(func(s concurrency.STM) {
				if len(s.Range("item/", "item0")) != i {
					s.Retry()
				}
				s.Put("item/"+strconv.Itoa(i), "")
			})
		})
		concurrently(t, 16, func(int) error {
			return transact(func(s concurrency.STM) { s.Put("tally", s.Get("tally")+"|") })
		})
		require.NoError(t, transact(func(s concurrency.STM) {
			assert.Len(t, s.Get("tally"), 16)
			s.DelRange("item/", "item0")
		}))
		f.waitForKeys(t, "item/", 0)

		guard := concurrency.WithGuard(clientv3.Compare(clientv3.Version("tally"), "=", 0))
		require.ErrorIs(t, transact(func(s concurrency.STM) { s.Del("tally") }, guard), concurrency.ErrGuardFailed)
	})
}
