package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// These tests are about a session that has ended, while another client goes on with the ID of its lease.

// A program that chooses its lease IDs may have one granted again before a deferred Close runs.
func TestClose_SparesALaterLeaseWithTheSameID(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*testing.T, *lockTest){
		"it was closed": func(t *testing.T, l *lockTest) { require.NoError(t, l.session.Close()) },
		"it was revoked": func(t *testing.T, l *lockTest) {
			revoke(t, l.outside, l.session)
			<-l.session.Done()
		},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				l := newLockTest(t)
				id := l.session.Lease()
				end(t, l)

				c, err := clientv3.New(connectionConfig(t))
				require.NoError(t, err)
				t.Cleanup(func() { c.Close() })
				_, err = clientv3.RetryLeaseClient(c).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: int64(id), TTL: 60})
				require.NoError(t, err)
				successor := concurrency.NewMutex(session(t, l.outside, concurrency.WithLease(id)), l.name)
				require.NoError(t, successor.Lock(t.Context()))

				require.NoError(t, l.session.Close())
				require.True(t, l.owns(t, successor))
			})
		})
	}
}

// The successor renews the lease, so a key that stays would block the others for good.
func TestOrphan_WaiterThatGivesUpDeletesItsKey(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.name = prefix(t) // all servers in virtual time grant the same lease IDs
		l.held(t)
		parent, end := context.WithCancel(t.Context())
		former := session(t, l.client, concurrency.WithContext(parent))
		ctx, giveUp := context.WithCancel(t.Context())
		waiter := startBlocked(t, ctx, concurrency.NewMutex(former, l.name).Lock)

		end()
		session(t, l.outside, concurrency.WithLease(former.Lease())) // the ID is first asked for after the end
		giveUp()
		require.Equal(t, context.Canceled, waiter.Wait(t))
		require.Len(t, etcdtest.Keys(t, l.outside, l.name+"/"), 1)
	})
}

// A key that stays would count as a participant for as long as the lease is renewed.
func TestOrphan_EnterThatGivesUpDeletesTheKeyThatItHasFound(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.faults.LoseAnswer(fault.Txn, 1, nil) // so the retry finds the key
		ctx, giveUp := context.WithCancel(t.Context())
		enter := startBlocked(t, ctx, concurrency.NewDoubleBarrier(l.session, l.name, 2).Enter)
		time.Sleep(time.Second)
		require.Len(t, l.sessionKeys(t), 1)

		l.session.Orphan()
		giveUp()
		require.Equal(t, context.Canceled, enter.Wait(t))
		require.Empty(t, l.sessionKeys(t))
	})
}
