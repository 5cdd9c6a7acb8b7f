package api_test

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// suffixKinds acquire the lock with a name by a key that has a suffix, with a new handle each time.
var suffixKinds = map[string]func(*testing.T, *process, string) holder{
	"Locks":       viaLocks(),
	"LocksShared": viaLocks(concurrency.Shared()),
	"LocksPermit": viaLocks(concurrency.Permits(3)),
	"Reader":      viaSession(readerOf),
	"Permit":      viaSession(permitOf(3)),
	"MultiMutex":  viaSession(multiMutexOf),
}

func viaLocks(opts ...concurrency.LockOption) func(*testing.T, *process, string) holder {
	return func(t *testing.T, p *process, name string) holder {
		h := &locksHandle{tb: t, locks: p.Locks, name: name, options: opts}
		take := func(ctx context.Context) error { return h.acquire(ctx) }
		try := func(ctx context.Context) error { return h.acquire(ctx, concurrency.MaxWait(0)) }
		return holder{h, take, try, h.release, h.isOwner, h.do, concurrency.ErrLockReleased}
	}
}

func viaSession(kind func(*concurrency.Session, string) holder) func(*testing.T, *process, string) holder {
	return func(t *testing.T, p *process, name string) holder {
		s, err := p.Session(t.Context())
		assert.NoError(t, err)
		return kind(s, name)
	}
}

// eachWithSuffix runs a test for each kind, in virtual time.
func eachWithSuffix(t *testing.T, test func(t *testing.T, s *service, p *process, open func(name string) holder)) {
	t.Parallel()
	for name, kind := range suffixKinds {
		t.Run(name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				p := s.process("process")
				test(t, s, p, func(name string) holder { return kind(t, p, name) })
			})
		})
	}
}

// useTogether has n handles hold the lock "lock" for a moment, at once as far as their kind allows.
func useTogether(t *testing.T, n int, open func(string) holder) {
	together(n, func(int) {
		assert.NoError(t, open("lock").during(t.Context(), func(context.Context) error {
			time.Sleep(10 * time.Millisecond)
			return nil
		}))
	})
}

// repeat has a proxy send the transactions again, without the process's knowledge.
func (s *service) repeat(txns []*pb.TxnRequest) {
	for _, txn := range txns {
		_, err := pb.NewKVClient(s.outside.ActiveConnection()).Txn(s.T().Context(), txn)
		require.NoError(s.T(), err)
	}
}

func TestKeys_FollowTheConcurrency(t *testing.T) {
	eachWithSuffix(t, func(t *testing.T, _ *service, p *process, open func(string) holder) {
		for range 20 {
			useTogether(t, 4, open)
		}
		txns, _ := p.sent()
		keys := slices.DeleteFunc(keysPut(txns...), func(key string) bool { return !strings.HasPrefix(key, "lock/") })
		require.NotEmpty(t, keys)
		require.LessOrEqual(t, len(slices.Compact(slices.Sorted(slices.Values(keys)))), 4)
	})
}

func TestKeys_RepeatedReleaseFreesNoLaterLock(t *testing.T) {
	eachWithSuffix(t, func(t *testing.T, s *service, p *process, open func(string) holder) {
		held := make([]holder, 20) // enough for batches
		take := func(i int) {
			held[i] = open("lock" + strconv.Itoa(i) + "x")
			assert.NoError(t, held[i].take(t.Context()))
		}
		together(len(held), take)
		key := held[0].Key()
		p.sent()
		together(len(held), func(i int) { assert.NoError(t, held[i].giveBack(t.Context())) })
		releases, _ := p.sent()
		together(len(held), take)
		require.Equal(t, key, held[0].Key())
		s.repeat(releases)
		for _, h := range held {
			resp, err := s.outside.Txn(t.Context()).If(h.owns()).Commit()
			require.NoError(t, err)
			require.True(t, resp.Succeeded)
		}
	})
}

// The second handle gets the key that the first has given back.
func TestKeys_AreNotSharedWithTheirFormerUser(t *testing.T) {
	t.Parallel()
	eachLock(t, kindsNamed("Semaphore", "MultiMutex"), func(t *testing.T, l *lockTest, first holder) {
		takeRepeatedly(t, first, 1)
		require.NoError(t, l.kind.handle(l.session, l.name).take(t.Context()))
		require.Equal(t, concurrency.ErrLocked, first.try(t.Context()))
	})
}

// Another client on the lease has suffixes of its own, and its keys are no leftovers.
func TestKeys_OfAnotherClientOnTheLeaseStay(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		lease := s.current().Lease()
		permit := concurrency.NewSemaphore(session(t, s.outside, concurrency.WithLease(lease)), "lock", 1)
		requireStays := func(key string) {
			err := s.Do(t.Context(), "lock", noWork, concurrency.Permits(1), concurrency.MaxWait(time.Second))
			requireNotAcquired(t, err, concurrency.ErrLocked)
			require.Equal(t, key, string(etcdtest.Keys(t, s.outside, "lock/")[0].Key))
		}
		require.NoError(t, permit.Acquire(t.Context()))
		key := permit.Key()
		requireStays(key)

		// If that client is in another process, this one knows nothing about the key but its suffix.
		require.NoError(t, permit.Release(t.Context()))
		_, err := s.outside.Put(t.Context(), key, "", clientv3.WithLease(lease))
		require.NoError(t, err)
		requireStays(key)
	})
}

// The sweep for a MultiMutex whose join was lost finds the key by which another one holds.
func TestKeys_SweepSparesAnotherMultiMutex(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		session, err := p.Session(t.Context())
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		p.setGateway(func(context.Context, *pb.TxnRequest) error {
			p.setGateway(nil)
			cancel()
			return context.Canceled
		})
		require.Equal(t, context.Canceled, concurrency.NewMultiMutex(session, "a", "b").Lock(ctx))
		require.NoError(t, concurrency.NewMultiMutex(session, "c", "b").Do(t.Context(), func(ctx context.Context) error {
			s.Sleep(time.Minute)
			return ctx.Err()
		}))
	})
}
