package api_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestLeftovers_GoWithTheNextCall(t *testing.T) {
	eachWithSuffix(t, func(t *testing.T, s *service, p *process, open func(string) holder) {
		useTogether(t, 3, open)
		txns, _ := p.sent()
		joins := slices.DeleteFunc(txns, func(txn *pb.TxnRequest) bool { return keysPut(txn) == nil })
		for _, ask := range []func(holder, context.Context) error{
			func(h holder, ctx context.Context) error { return h.take(ctx) },
			func(h holder, ctx context.Context) error { return h.try(ctx) },
		} {
			slices.Reverse(joins)
			s.repeat(joins)
			require.NotEmpty(t, etcdtest.Keys(t, s.outside, "lock/"))
			h := open("lock")
			require.NoError(t, within(t, time.Second, func() error { return ask(h, t.Context()) }))
			require.NoError(t, h.giveBack(t.Context()))
			s.Sleep(time.Second)
			require.Empty(t, etcdtest.Keys(t, s.outside, "lock"))
		}
	})
}

// The join is repeated while the response to the release is on its way, and another call is already waiting.
func TestLeftovers_UnderAReservedKey(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		lent, err := p.Session(t.Context())
		require.NoError(t, err)
		adopted := session(t, p.client, concurrency.WithLease(granted(t, s.outside, 60)))
		for _, own := range []*concurrency.Session{lent, session(t, p.client), adopted} {
			first, second := permitOf(1)(own, "lock"), permitOf(1)(own, "lock")
			p.sent()
			require.NoError(t, first.take(t.Context()))
			join, _ := p.sent()
			var waiter *etcdtest.Call
			p.setGateway(func(_ context.Context, release *pb.TxnRequest) error {
				p.setGateway(nil)
				s.repeat([]*pb.TxnRequest{release, join[0]})
				waiter = startBlocked(t, t.Context(), second.take)
				return nil
			})
			require.NoError(t, first.giveBack(t.Context()))
			require.NoError(t, promptly(t, waiter))
			require.NoError(t, second.giveBack(t.Context()))
		}
	})
}

func TestLeftovers_ReaderBesideALongOne(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		open := func(name string) holder { return viaLocks(concurrency.Shared())(t, p, name) }
		require.NoError(t, open("lock").take(t.Context()))
		p.sent()
		useTogether(t, 3, open)
		txns, _ := p.sent()
		s.repeat(slices.DeleteFunc(txns, func(txn *pb.TxnRequest) bool { return keysPut(txn) == nil }))
		useTogether(t, 1, open)
		s.Sleep(time.Second)
		require.Len(t, etcdtest.Keys(t, s.outside, "lock/"), 1)
	})
}

func TestLeftovers_OfOtherKindsAreNoRivals(t *testing.T) {
	eachWithSuffix(t, func(t *testing.T, s *service, p *process, open func(string) holder) {
		useTogether(t, 1, open)
		txns, _ := p.sent()
		s.repeat(txns[:1])
		require.NoError(t, viaSession(lockOf)(t, p, "lock").try(t.Context()))
	})
}

func TestLeftovers_GoTogether(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		const leftovers, trip = 12, 100 * time.Millisecond
		p := s.process("process")
		useTogether(t, leftovers, func(name string) holder { return viaSession(permitOf(leftovers))(t, p, name) })
		txns, _ := p.sent()
		joins := slices.DeleteFunc(txns, func(txn *pb.TxnRequest) bool { return keysPut(txn) == nil })
		p.setGateway(func(context.Context, *pb.TxnRequest) error {
			time.Sleep(trip)
			return nil
		})
		h := viaLocks()(t, p, "lock")
		for trips, ask := range map[time.Duration]func(context.Context) error{4: h.take, 6: h.try} {
			s.repeat(joins)
			require.Len(t, etcdtest.Keys(t, s.outside, "lock/"), leftovers)
			require.NoError(t, within(t, trips*trip, func() error { return ask(t.Context()) }))
			require.NoError(t, h.giveBack(t.Context()))
			s.Sleep(time.Second)
		}
	})
}

// A join reads only the newest keys of a queue, so it does not see the leftover at the head.
func TestLeftovers_BehindManyWaiters(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		left, next func(*testing.T, *process, string) holder
		try        bool
	}{
		"ReaderThenWriter": {left: viaLocks(concurrency.Shared()), next: viaLocks()},
		"WriterThenReader": {left: viaLocks(), next: viaLocks(concurrency.Shared())},
		"MutexThenReader":  {left: viaSession(writerOf), next: viaSession(readerOf)},
		"PermitThenMutex":  {left: viaSession(permitOf(1)), next: viaSession(lockOf)},
		"WriterThenTry":    {left: viaLocks(), next: viaLocks(concurrency.Shared()), try: true},
	} {
		t.Run(name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				p := s.process("process")
				useTogether(t, 1, func(string) holder { return tc.left(t, p, "queue") })
				txns, _ := p.sent()
				s.repeat(txns[:1])
				var rivals []*etcdtest.Call
				for range 20 {
					rival := lockOf(session(t, s.outside), "queue")
					rivals = append(rivals, startBlocked(t, t.Context(), func(ctx context.Context) error {
						return rival.during(ctx, func(context.Context) error { return nil })
					}))
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Second) // it need not wait until the leftover is found
				defer cancel()
				if h := tc.next(t, p, "queue"); tc.try {
					require.ErrorIs(t, h.try(ctx), concurrency.ErrLocked)
				} else {
					require.ErrorIs(t, h.take(ctx), context.DeadlineExceeded)
				}
				s.Sleep(10 * time.Second)
				require.Empty(t, etcdtest.Keys(t, s.outside, "queue/"))
				for _, rival := range rivals {
					require.NoError(t, promptly(t, rival))
				}
			})
		})
	}
}

func TestLeftovers_RefusedSearchIsRepeated(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		useTogether(t, 1, func(string) holder { return viaLocks(concurrency.Shared())(t, p, "queue") })
		txns, _ := p.sent()
		s.repeat(txns[:1])
		for range 20 {
			rival := lockOf(session(t, s.outside), "queue")
			startBlocked(t, t.Context(), func(ctx context.Context) error {
				return rival.during(ctx, func(context.Context) error { return nil })
			})
		}
		waiter := startBlocked(t, t.Context(), viaLocks()(t, p, "queue").take)
		s.Sleep(2 * time.Second)

		p.sent()
		p.setGateway(func(context.Context, *pb.TxnRequest) error { return errRateLimit })
		s.Sleep(15 * time.Second) // ends before the first audit
		p.setGateway(nil)
		_, searches := p.sent()
		require.True(t, waiter.Running())

		s.Sleep(10 * time.Second)
		require.NoError(t, promptly(t, waiter))
		require.Equal(t, 3, searches)
	})
}

func TestLeftovers_RefusedSearchEndsWithItsWaiters(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		for i := range 20 {
			_, err := s.outside.Put(t.Context(), fmt.Sprint("queue/rival-", i), "")
			require.NoError(t, err)
		}
		p := s.process("process")
		require.ErrorIs(t, p.Do(t.Context(), "queue", noWork, concurrency.MaxWait(time.Second)), concurrency.ErrLocked)
		s.Sleep(time.Second)

		p.sent()
		p.setGateway(func(context.Context, *pb.TxnRequest) error { return errRateLimit })
		s.Sleep(time.Minute)
		_, searches := p.sent()
		require.Equal(t, 1, searches)
	})
}

// A process was paused, and meanwhile its successor has released the lock and taken it again.
func TestLeftovers_NewerTicketOfASuccessorStays(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		former := concurrency.NewMutex(s.current(), "lock")
		require.NoError(t, former.Lock(t.Context()))
		successor := concurrency.NewMutex(session(t, s.outside, concurrency.WithLease(s.current().Lease())), "lock")
		require.NoError(t, successor.Lock(t.Context()))
		require.NoError(t, successor.Unlock(t.Context()))
		require.NoError(t, successor.Lock(t.Context()))
		require.NoError(t, former.Unlock(t.Context()))
		s.Sleep(time.Minute)
		require.Len(t, etcdtest.Keys(t, s.outside, "lock/"), 1)
	})
}

// A leftover need not block the call that finds it, but it blocks the writers of other processes.
func TestLeftovers_GoWithACallOfAnyKind(t *testing.T) {
	t.Parallel()
	eachLock(t, append(slices.Clone(allKinds), threePermitsKind), func(t *testing.T, l *lockTest, h holder) {
		for _, left := range []func(*concurrency.Session, string) holder{readerOf, permitOf(3), multiMutexOf} {
			l.plantLeftover(t, left)
			require.NoError(t, within(t, time.Second, func() error { return h.take(t.Context()) }))
			require.NoError(t, h.giveBack(t.Context()))
			etcdtest.Settle()
			require.Empty(t, l.sessionKeys(t))
		}
	})
}
