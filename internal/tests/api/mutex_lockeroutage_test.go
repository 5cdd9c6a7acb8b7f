package api_test

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// waitingLockers starts goroutines that share a session, and wait with a Locker behind the key "holder". Each holds the lock for
// a second, or fails with the error of its panic.
func waitingLockers(t *testing.T, l *lockTest, n int) (calls []*etcdtest.Call) {
	t.Helper()
	l.put(t, "name/holder", clientv3.NoLease)
	var holders atomic.Int64
	use := func(locker sync.Locker) (err error) {
		defer func() { err, _ = recover().(error) }()
		locker.Lock()
		defer locker.Unlock()

		assert.EqualValues(t, 1, holders.Add(1))
		assert.Len(t, l.sessionKeys(t), 1)
		time.Sleep(time.Second)
		holders.Add(-1)
		return nil
	}
	for range n {
		calls = append(calls, etcdtest.Go(func() error { return use(concurrency.NewLocker(l.session, l.name)) }))
	}
	l.waitKeys(t, 2)
	etcdtest.Settle()
	return calls
}

func TestLocker_WaitersOutlastAnOutage(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, l := b.T(), lockTestIn(b, "name", concurrency.WithTTL(10))
		calls := waitingLockers(t, l, 20)
		for range 2 { // the second outage replaces the replacement
			require.NoError(t, b.Restart(standbyOutage))
			time.Sleep(2 * standbyTTL)
			l.waitKeys(t, 2)
			etcdtest.WaitLeases(t, l.outside, 1)
		}

		l.delete(t, "name/holder")
		for _, call := range calls {
			require.NoError(t, call.Wait(t))
		}
		l.waitKeys(t, 0)
	})
}

func TestLocker_PanicsAfterAnOutageIfTheProgramCanTell(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, l := b.T(), lockTestIn(b, "name", concurrency.WithTTL(10))
		calls := waitingLockers(t, l, 3)
		l.session.Done()
		require.NoError(t, b.Restart(standbyOutage))
		l.waitKeys(t, 1)
		for _, call := range calls {
			etcdtest.RequireBlocked(t, call)
		}

		l.delete(t, "name/holder")
		for _, call := range calls {
			require.ErrorIs(t, promptly(t, call), concurrency.ErrSessionExpired)
		}
	})
}
