package api_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// A process is killed, and its successor takes the same lock with the same lease.
func TestInheritedKeys_ThatBlockOnlyOthers(t *testing.T) {
	t.Parallel()
	many := func(s *concurrency.Session, name string) holder {
		var names []string
		for i := range 64 {
			names = append(names, name+strconv.Itoa(i))
		}
		m := concurrency.NewMultiMutex(s, names...)
		return holder{take: m.Lock, giveBack: m.Unlock}
	}
	kinds := []lockKind{{name: "Reader", handle: readerOf}, {name: "Permit", handle: permitOf(2)}, {name: "64Names", handle: many}, mutexKind}
	eachLock(t, kinds, func(t *testing.T, l *lockTest, h holder) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, h.take(ctx))
		if l.kind.name == mutexKind.name {
			startBlocked(t, ctx, readerOf(l.session, l.name).take)
		}
		l.client.Close()
		etcdtest.Settle()
		successor := l.kind.handle(session(t, l.outside, concurrency.WithLease(l.session.Lease())), l.name)
		require.NoError(t, successor.take(ctx))
		require.NoError(t, successor.giveBack(ctx))
		require.Empty(t, etcdtest.Keys(t, l.outside, l.name))
	})
}

// The heir gets the other permit when its context can serve no further request.
func TestInheritedKeys_GoWithACallThatIsCanceledAsItSucceeds(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.name = prefix(t)
		id := granted(t, l.outside, 60)
		l.put(t, fmt.Sprintf("%s/~p/%x/suffix", l.name, id), id)
		heir := concurrency.NewSemaphore(session(t, l.client, concurrency.WithLease(id)), l.name, 2)

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		l.faults.After(fault.Txn, 1, func(error) { cancel() })
		require.NoError(t, heir.Acquire(ctx))
		require.NoError(t, heir.Release(t.Context()))
		l.waitKeys(t, 0)
	})
}

// A process that continues with the lease of its former self finds the keys of that. It takes them over or deletes
// them, because nobody else would.
func TestInheritedKeys_DoNotBlockTheirHeir(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		ctx := t.Context()
		former := session(t, c, concurrency.WithTTL(6))
		type locks map[string]func(context.Context) error
		locksOf := func(s *concurrency.Session) (all locks, others locks) {
			rw, write := concurrency.NewRWMutex(s, "read"), concurrency.NewRWMutex(s, "written")
			all = locks{
				"Mutex": concurrency.NewMutex(s, "mutex").Lock, "Semaphore": concurrency.NewSemaphore(s, "semaphore", 1).Acquire,
				"MultiMutex": concurrency.NewMultiMutex(s, "a", "b").Lock, "reader": rw.RLock, "writer": write.Lock,
			}
			others = maps.Clone(all)
			others["reader"], others["writer"] = concurrency.NewRWMutex(s, "read").Lock, concurrency.NewRWMutex(s, "written").RLock
			others["one of several"] = concurrency.NewMutex(s, "b").TryLock
			delete(others, "MultiMutex")
			return all, others
		}
		all, _ := locksOf(former)
		for name, lock := range all {
			require.NoError(t, lock(ctx), name)
		}
		require.NoError(t, c.Close()) // it is killed

		again, _ := b.Client("restarted")
		_, others := locksOf(session(t, again, concurrency.WithLease(former.Lease())))
		began := time.Now()
		for name, lock := range others {
			require.NoError(t, lock(ctx), name)
		}
		require.Less(t, time.Since(began), time.Second)
	})
}

// Another session on the lease, of the same process, takes nothing from handles that are in use.
func TestInheritedKeys_InUseAreKept(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		other, _ := b.Client("other")
		ctx := t.Context()
		first := session(t, c, concurrency.WithTTL(6))
		permit, both := concurrency.NewSemaphore(first, "semaphore", 1), concurrency.NewMultiMutex(first, "a", "b")
		require.NoError(t, permit.Acquire(ctx))
		require.NoError(t, both.Lock(ctx))
		for _, c := range []*clientv3.Client{c, other} {
			second, err := concurrency.NewSession(c, concurrency.WithLease(first.Lease()))
			require.NoError(t, err)
			require.Equal(t, concurrency.ErrLocked, concurrency.NewSemaphore(second, "semaphore", 1).TryAcquire(ctx))
			require.Equal(t, concurrency.ErrLocked, concurrency.NewMutex(second, "b").TryLock(ctx))
			second.Orphan()
		}
		require.NotEmpty(t, permit.Key())
		require.NoError(t, permit.Release(ctx))
		require.NoError(t, both.Unlock(ctx))
	})
}

// Only a read shows whether a key like that of a MultiMutex belongs to the lease.
func TestInheritedKeys_RefusedReadFailsTheCall(t *testing.T) {
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		id := granted(t, l.outside, 60)
		inherited := l.name + "/" + strconv.FormatInt(int64(id), 16) + "/suffix"
		_, err := l.outside.Put(t.Context(), inherited, "", clientv3.WithLease(id))
		require.NoError(t, err)
		m := concurrency.NewMutex(session(t, l.client, concurrency.WithLease(id)), l.name)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()

		l.faults.Refuse(fault.Get, 100, codes.ResourceExhausted, "rate limit")
		require.ErrorContains(t, m.Lock(ctx), "rate limit")
		l.faults.Clear()
		require.NoError(t, m.Lock(ctx))
	})
}

// The queue is so long that the waiter sees the inherited key only when the others have left.
func TestInheritedKeys_RefusedReadFailsAWaiter(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		outside, _ := b.Client("outside")
		id := granted(t, outside, 60)
		inherited := "queue/" + strconv.FormatInt(int64(id), 16) + "/suffix"
		_, err := outside.Put(t.Context(), inherited, "", clientv3.WithLease(id))
		require.NoError(t, err)
		for i := range 40 {
			_, err = outside.Put(t.Context(), "queue/rival"+strconv.Itoa(i), "")
			require.NoError(t, err)
		}

		refuse := func(ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			if read, ok := req.(*pb.RangeRequest); ok && string(read.Key) == inherited {
				return errRateLimit
			}
			return invoke(ctx, method, req, resp, cc, opts...)
		}
		client, _ := b.Client("heir", grpc.WithChainUnaryInterceptor(refuse))
		m := concurrency.NewMutex(session(t, client, concurrency.WithLease(id)), "queue")
		waiter := startBlocked(t, t.Context(), m.Lock)

		_, err = outside.Delete(t.Context(), "queue/rival", clientv3.WithPrefix())
		require.NoError(t, err)
		time.Sleep(time.Second)
		require.ErrorIs(t, promptly(t, waiter), errRateLimit)
	})
}

// inherit puts a key of the lease of l.session, orphans that session, and returns its heir. The key is formatted with the ID.
func (l *lockTest) inherit(t *testing.T, format string) (heir *concurrency.Session, key string) {
	lease := l.session.Lease()
	l.session.Orphan()
	key = fmt.Sprintf(format, lease)
	l.put(t, key, lease)
	return session(t, l.outside, concurrency.WithLease(lease)), key
}

// The client of the predecessor is still open, but no longer uses the key.
func TestInheritedKeys_OfAnOpenClientDoNotBlockTheirHeir(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		name := prefix(t)
		heir, _ := l.inherit(t, name+"/~r/%x/suffix")
		require.NoError(t, concurrency.NewMutex(heir, name).TryLock(t.Context()))
		runtime.KeepAlive(l.session)
	})
}

// The other client has resumed the key with a wrong revision, so its Unlock has deleted nothing.
func TestInheritedKeys_ThatAnOpenClientHasResumedDoNotBlockTheirHeir(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		name := prefix(t)
		heir, key := l.inherit(t, name+"/%x")
		mistaken := session(t, l.client, concurrency.WithLease(heir.Lease()))
		require.NoError(t, concurrency.ResumeMutex(mistaken, name, key, 1).Unlock(t.Context()))
		require.NoError(t, readerOf(heir, name).try(t.Context()))
	})
}

func TestInheritedKeys_GoWithAWaiterThatGivesUp(t *testing.T) {
	t.Parallel()
	eachLock(t, []lockKind{mutexKind, electionKind, localMutexKind}, func(t *testing.T, l *lockTest, _ holder) {
		l.name = prefix(t)
		l.held(t)
		heir, key := l.inherit(t, l.name+"/%x")

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, l.kind.handle(heir, l.name).take(ctx), context.DeadlineExceeded)
		require.False(t, l.exists(t, key))
	})
}

// The program may still resume the key, so a call that has not waited with it leaves it alone.
func TestInheritedKeys_StayAfterACallThatHasNotWaited(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.name = prefix(t)
		l.held(t)
		lease := granted(t, l.outside, 60)
		inherited := fmt.Sprintf("%s/%x", l.name, lease)
		l.put(t, inherited, lease)
		m := concurrency.NewMutex(session(t, l.client, concurrency.WithLease(lease)), l.name)

		l.givesUp(t, 2, m.Lock)
		etcdtest.Settle()
		require.True(t, l.exists(t, inherited), "after a join without a response")
		require.Equal(t, concurrency.ErrLocked, m.TryLock(t.Context()))
		etcdtest.Settle()
		require.True(t, l.exists(t, inherited), "after a try")
	})
}

func TestInheritedKeys_MayVanishBeforeTheyAreRead(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.name = prefix(t)
		lease := granted(t, l.outside, 60)
		inherited := fmt.Sprintf("%s/%x/suffix", l.name, lease)
		l.put(t, inherited, lease)
		heir := session(t, l.client, concurrency.WithLease(lease))

		l.faults.Before(fault.Get, 1, func() { l.delete(t, inherited) })
		require.NoError(t, concurrency.NewMutex(heir, l.name).Lock(t.Context()))
	})
}

// Without the revision, the session couldn't tell the inherited keys, and would wait behind them.
func TestInheritedKeys_NoSessionWithoutTheRevision(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.deny(fault.Txn)
		_, err := concurrency.NewSession(l.client, concurrency.WithLease(granted(t, l.outside, 60)))
		require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)
	})
}

// The search for inherited keys meets one that a cleanup is deleting already.
func TestInheritedKeys_TryLockDuringACleanup(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.name = prefix(t)
		heir := session(t, l.client, concurrency.WithLease(granted(t, l.outside, 60)))
		theirs, ours := readerOf(session(t, l.outside), l.name), readerOf(heir, l.name)
		require.NoError(t, errors.Join(theirs.take(t.Context()), ours.take(t.Context())))
		cleanup := l.faults.Hold(fault.Txn, 1)
		require.Equal(t, context.Canceled, ours.giveBack(cancelled()))
		requireClosed(t, cleanup.Reached(), "the cleanup")

		require.Equal(t, concurrency.ErrLocked, concurrency.NewMutex(heir, l.name).TryLock(t.Context()))
	})
}
