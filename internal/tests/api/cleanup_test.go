package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// delayJoin keeps the next transaction in flight until the test lets it land. Its caller gets err,
// or waits if that is nil.
func (l *lockTest) delayJoin(err error) *late {
	kv := &late{KV: l.client.KV, err: err, next: true}
	l.client.KV = kv
	return kv
}

// giveUp ends a Lock while its join is in flight.
func giveUp(tb testing.TB, l *lockTest, kv *late) {
	tb.Helper()
	short, cancel := context.WithCancel(context.Background())
	call := etcdtest.Go(func() error { return l.mutex.Lock(short) })
	etcdtest.Eventually(tb, kv.sent, "the join is in flight")
	cancel()
	require.Equal(tb, context.Canceled, call.Wait(tb))
}

func TestCleanup_LateJoin(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		kv := l.delayJoin(nil)
		giveUp(t, l, kv)
		require.True(t, kv.land(t).Succeeded)
		l.waitKeys(t, 0)
	})
}

func TestCleanup_LateJoinAfterTTL(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		kv := l.delayJoin(nil)
		giveUp(t, l, kv)
		time.Sleep(l.session.TTL() * 3 / 2) // from here on the cleanup reads rarely
		require.True(t, kv.land(t).Succeeded)
		time.Sleep(2 * l.session.TTL())
		require.Empty(t, l.sessionKeys(t))
		require.NoError(t, l.session.Ctx().Err(), "the key did not go with the lease")
	})
}

// Each eviction has the key read once more, which must not use up the reads for the late join. Only calls that may share have
// the same reads, so the test can't wrap the KV with delayJoin. It puts the key as the join would.
func TestCleanup_LateJoinAfterEvictions(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		begin := time.Now()
		defer l.faults.Hold(fault.Txn, 1).Open()
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Equal(t, context.DeadlineExceeded, l.mutex.Lock(short))

		var evicted *clientv3.DeleteResponse
		for range 20 {
			require.NoError(t, l.mutex.Lock(t.Context()))
			var err error
			evicted, err = l.outside.Delete(t.Context(), l.mutex.Key(), clientv3.WithPrevKV())
			require.NoError(t, err)
			require.NoError(t, l.mutex.Unlock(t.Context()))
			time.Sleep(time.Second)
		}

		join := evicted.PrevKvs[0]
		_, err := l.outside.Put(t.Context(), string(join.Key), string(join.Value), clientv3.WithLease(clientv3.LeaseID(join.Lease)))
		require.NoError(t, err)
		time.Sleep(2 * time.Since(begin))
		require.Empty(t, l.sessionKeys(t))
	})
}

func TestCleanup_LateJoinOnInheritedLease(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		kv := l.delayJoin(nil)
		giveUp(t, l, kv)
		l.session.Orphan()
		heir := session(t, l.client, concurrency.WithLease(l.session.Lease()))
		time.Sleep(l.session.TTL() * 3 / 2) // from here on the cleanup reads rarely
		require.True(t, kv.land(t).Succeeded)
		time.Sleep(2 * l.session.TTL())
		require.Empty(t, l.sessionKeys(t))
		require.NoError(t, heir.Ctx().Err(), "the key did not go with the lease")
	})
}

// It becomes the ticket of the other handle.
func TestCleanup_LateJoinWhileSiblingWaits(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		ctx := t.Context()
		kv := l.delayJoin(nil)
		held := l.held(t)
		giveUp(t, l, kv)
		call := l.waiting(t, ctx, l.handle(), 2)
		require.False(t, kv.land(t).Succeeded)
		require.NoError(t, held.Unlock(ctx))
		require.NoError(t, call.Wait(t))
	})
}

func TestCleanup_LateJoinAfterSiblingReleased(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		ctx := t.Context()
		kv := l.delayJoin(nil)
		giveUp(t, l, kv)
		other := l.handle()
		require.NoError(t, other.Lock(ctx))
		looks := l.faults.Count(fault.Get)
		etcdtest.Eventually(t, func() bool { return l.faults.Count(fault.Get) > looks }, "the cleanup has seen it")
		require.NoError(t, other.Unlock(ctx))
		require.True(t, kv.land(t).Succeeded)
		l.waitKeys(t, 0)
	})
}

func TestCleanup_SparesOtherSessionOnLease(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		ctx := t.Context()
		kv := l.delayJoin(nil)
		giveUp(t, l, kv)
		l.session.Orphan()
		resumed := concurrency.NewMutex(session(t, l.client, concurrency.WithLease(l.session.Lease())), l.name)
		require.NoError(t, resumed.Lock(ctx))
		looks := l.faults.Count(fault.Get)
		etcdtest.Eventually(t, func() bool { return l.faults.Count(fault.Get) > looks+1 }, "the cleanup has seen it")
		require.True(t, l.owns(t, resumed))
		require.NoError(t, resumed.Unlock(ctx))
		require.True(t, kv.land(t).Succeeded)
		l.waitKeys(t, 0)
	})
}

func TestCleanup_DuplicateJoinAfterRelease(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		ctx := t.Context()
		kv := l.delayJoin(rpctypes.ErrTimeout)
		require.NoError(t, l.mutex.Lock(ctx))
		require.NoError(t, l.mutex.Unlock(ctx))
		require.True(t, kv.land(t).Succeeded)
		l.waitKeys(t, 0)
	})
}

func TestCleanup_SparesLaterAcquisition(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		ctx := t.Context()
		l.held(t)
		short, cancel := context.WithCancel(ctx)
		call := l.waiting(t, short, l.mutex, 2)
		removal := l.faults.Hold(fault.Txn, 1)
		cancel()
		requireClosed(t, removal.Reached(), "the cleanup")
		require.Equal(t, context.Canceled, call.Wait(t))
		begun := watchBegins(l.faults, 1)
		again := etcdtest.Go(func() error { return l.mutex.Lock(ctx) })
		requireClosed(t, begun, "it waits")
		removal.Open()
		for _, kv := range etcdtest.WaitKeys(t, l.outside, l.name+"/", 2)[:1] {
			l.delete(t, string(kv.Key))
		}
		require.NoError(t, again.Wait(t))
		require.True(t, l.owns(t, l.mutex))
		require.NoError(t, l.mutex.Unlock(ctx))
	})
}

// An orphaned session looks for a join without a response for as long as its lease lives, and gets no event
// when that ends.
func TestCleanup_OrphanStopsReading(t *testing.T) {
	testsize.Large(t)
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		kv := &late{KV: c.KV, next: true}
		c.KV = kv
		f := counted(t, c)
		s := session(t, c, concurrency.WithTTL(3))
		short, cancel := context.WithCancel(t.Context())
		call := etcdtest.Go(func() error { return concurrency.NewMutex(s, "name").Lock(short) })
		etcdtest.Eventually(t, kv.sent, "the join is in flight")
		cancel()
		require.Equal(t, context.Canceled, call.Wait(t))
		s.Orphan()
		etcdtest.Eventually(t, func() bool { return f.Count(fault.TimeToLive) == 1 }, "it asks for the lease")
		<-time.After(time.Minute)
		calls := f.Count(fault.Get) + f.Count(fault.TimeToLive)
		<-time.After(time.Hour)
		require.Equal(t, calls, f.Count(fault.Get)+f.Count(fault.TimeToLive))
	})
}

// A cleanup goes on for as long as the session lives, however long no server answers:
// nobody else could end the wait of those behind.
func TestCleanup_LastsAsLongAsSession(t *testing.T) {
	t.Parallel()
	silent := func(l *lockTest, kind fault.Kind) {
		l.faults.Refuse(kind, 1e6, codes.Unavailable, "etcdserver: no leader")
	}
	for what, leave := range map[string]func(t *testing.T, l *lockTest){
		"a wait that is given up": func(t *testing.T, l *lockTest) {
			ctx, cancel := context.WithCancel(t.Context())
			l.held(t)
			call := l.waiting(t, ctx, l.mutex, 2)
			silent(l, fault.Txn)
			cancel()
			require.Equal(t, context.Canceled, call.Wait(t))
		},
		"a join without a response": func(t *testing.T, l *lockTest) {
			ctx, cancel := context.WithCancel(t.Context())
			l.held(t)
			l.faults.After(fault.Txn, 1, func(error) {
				silent(l, fault.Get)
				cancel()
			})
			l.faults.LoseAnswers(fault.Txn, 1)
			require.Equal(t, context.Canceled, l.mutex.Lock(ctx))
		},
	} {
		t.Run(what, func(t *testing.T) {
			virtualLockTest(t, func(t *testing.T, l *lockTest) {
				leave(t, l)
				l.waitKeys(t, 2)
				time.Sleep(3 * l.session.TTL())
				l.faults.Clear()
				l.waitCleanedUp(t)
			})
		})
	}
}

// A cleanup leaves a release alone: one that finds its ticket gone would take it for lost.
func TestCleanup_SparesRelease(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.faults.LoseAnswer(fault.Txn, 1, nil) // so that the key is looked for, for a TTL
		require.NoError(t, l.mutex.Do(t.Context(), func(context.Context) error {
			deletion := l.faults.Hold(fault.Txn, 1)
			looks := l.faults.Count(fault.Get)
			go func() {
				<-deletion.Reached()
				etcdtest.Eventually(t, func() bool { return l.faults.Count(fault.Get) > looks+2 }, "three looks")
				deletion.Open()
			}()
			return nil
		}))
		l.waitKeys(t, 0)
	})
}

// A server with auth may refuse what has no caller, such as a cleanup, for good.
func TestCleanup_OrphanStopsDeleting(t *testing.T) {
	testsize.Large(t)
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _, f := interceptedRemote(b)
		outside, _ := b.Client("outside")
		holder := concurrency.NewMutex(session(t, outside), "lock")
		require.NoError(t, holder.Lock(t.Context()))
		s := session(t, c, concurrency.WithTTL(6))
		s.Orphan()
		short, cancel := context.WithCancel(t.Context())
		call := etcdtest.Go(func() error { return concurrency.NewMutex(s, "lock").Lock(short) })
		b.Sleep(time.Second) // it waits
		f.Refuse(fault.Txn, 1e6, codes.PermissionDenied, "made up")
		f.Refuse(fault.Get, 1e6, codes.PermissionDenied, "made up")
		cancel()
		require.Equal(t, context.Canceled, call.Wait(t))
		b.Sleep(time.Minute)
		etcdtest.WaitKeys(t, outside, "lock/", 1) // the lease has expired
		f.Reset()
		b.Sleep(time.Hour)
		require.Zero(t, f.KV()+f.Count(fault.TimeToLive))
		f.Clear()
		require.NoError(t, holder.Unlock(t.Context()))
	})
}

// With a round trip of half the TTL, many calls are sent again before they are answered. That leads to a few reads.
func TestCleanup_DoesNotFloodSlowServer(t *testing.T) {
	testsize.Large(t)
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, n, f := interceptedRemote(b)
		other, _ := b.Client("other")
		one, two := session(t, c, concurrency.WithTTL(6)), session(t, other, concurrency.WithTTL(6))
		n.SetRoundTrip(virtual.RoundTrip{Min: 3 * time.Second, Max: 3 * time.Second})
		for range 5 {
			for _, s := range []*concurrency.Session{one, two} {
				m := concurrency.NewMutex(s, "name")
				require.NoError(t, m.Lock(t.Context()))
				require.NoError(t, m.Unlock(t.Context()))
			}
		}
		b.Sleep(time.Minute)
		require.Less(t, f.KV(), 130)
		f.Reset()
		b.Sleep(time.Hour)
		require.Less(t, f.KV(), 30)
		f.Reset()
		b.Sleep(time.Hour)
		require.Zero(t, f.KV())
	})
}

// An eviction has another key read once, long before the next read for the late join is due.
func TestCleanup_LateJoinAfterAnEvictionElsewhere(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		kv := l.delayJoin(nil)
		giveUp(t, l, kv)
		time.Sleep(time.Minute)
		other := concurrency.NewMutex(l.session, "other")
		l.releaseEvicted(t, other)
		time.Sleep(time.Second)

		require.True(t, kv.land(t).Succeeded)
		time.Sleep(2 * time.Minute)
		require.Empty(t, l.sessionKeys(t))
	})
}

// The session has lent its lease to another session of its client, which has ended since.
func TestCleanup_GoesOnBesideAnOrphanedHeir(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.name = prefix(t) // all servers in virtual time grant the same lease IDs
		session(t, l.client, concurrency.WithLease(l.session.Lease())).Orphan()
		l.givesUp(t, 1, l.handle().Lock)
		l.waitCleanedUp(t)
	})
}
