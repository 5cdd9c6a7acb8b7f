package api_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// So many calls time out on a distant server that the read for the last one is put off. Then the process exits.
func TestSweeper_CloseWaitsForAPostponedRead(t *testing.T) {
	t.Parallel()
	const roundTrip = 200 * time.Millisecond
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		outside, _ := b.Client("outside")
		client, network := b.Client("process")
		running, stop := context.WithCancel(t.Context())
		defer stop()
		session, err := concurrency.NewSession(client, concurrency.WithContext(running))
		require.NoError(t, err)
		network.SetRoundTrip(virtual.RoundTrip{Min: roundTrip, Max: roundTrip})

		timeOut := func(n int) error {
			ctx, cancel := context.WithTimeout(running, roundTrip*2/3)
			defer cancel()
			return concurrency.NewMutex(session, fmt.Sprint("locks/", n)).Lock(ctx)
		}
		for n := range 8 {
			require.ErrorIs(t, timeOut(n), context.DeadlineExceeded)
		}
		time.Sleep(2 * time.Second)
		other := etcdtest.Go(func() error { return timeOut(8) })
		time.Sleep(time.Millisecond)
		require.ErrorIs(t, timeOut(9), context.DeadlineExceeded)
		require.ErrorIs(t, other.Wait(t), context.DeadlineExceeded)
		require.NotEmpty(t, etcdtest.Keys(t, outside, "locks/"))

		stop()
		require.ErrorIs(t, session.Close(), context.Canceled)
		require.Empty(t, etcdtest.Keys(t, outside, "locks/"))
	})
}

// The join arrives when the sweeper has read its key a few times, and so knows how slow the server is.
func TestSweeper_FindsALateJoinOnASlowServer(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ roundTrip, within time.Duration }{
		{50 * time.Millisecond, 500 * time.Millisecond}, // the reads are not paced
		{400 * time.Millisecond, 8 * time.Second},       // they are 16 round trips apart
		{time.Second, 12 * time.Second},                 // but at most 10 s
	} {
		t.Run(tc.roundTrip.String(), func(t *testing.T) {
			virtualLockTest(t, func(t *testing.T, l *lockTest) {
				join := l.delayJoin(nil)
				l.network.SetRoundTrip(virtual.RoundTrip{Min: tc.roundTrip, Max: tc.roundTrip})

				ctx, cancel := context.WithTimeout(t.Context(), tc.roundTrip)
				defer cancel()
				require.ErrorIs(t, l.mutex.Lock(ctx), context.DeadlineExceeded)
				time.Sleep(2 * tc.roundTrip)
				require.True(t, join.land(t).Succeeded)
				require.NotEmpty(t, etcdtest.Keys(t, l.outside, l.name+"/"))

				time.Sleep(tc.within)
				require.Empty(t, etcdtest.Keys(t, l.outside, l.name+"/"))
			})
		})
	}
}

// The newest keys are read first, so reads that fell behind would never get to the older ones.
func TestSweeper_KeepsUpWithCallsThatKeepTimingOut(t *testing.T) {
	clientkind.NeedsSharing(t, "the sweeper's reads, of which a slow server gets only a few")
	runService(t, func(t *testing.T, s *service) {
		l := lockTestIn(s.Bubble, "lock")
		l.network.SetRoundTrip(virtual.RoundTrip{Min: 3 * time.Second, Max: 3 * time.Second})
		earlyKeysLeft := func() bool { return len(etcdtest.Keys(t, s.outside, "locks/00")) > 0 } // of the first 10 s
		for second := 0; second < 15 || earlyKeysLeft(); second++ {
			require.Less(t, second, 300, "the keys of failed calls stay for as long as the load lasts")
			for i := range 15 {
				go func() {
					ctx, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond)
					defer cancel()
					_ = concurrency.NewMutex(l.session, fmt.Sprintf("locks/%03d/%d", second, i)).Lock(ctx)
				}()
			}
			s.Sleep(time.Second)
		}
	})
}

// The keys of joins that got no response share reads, and one of them may not be read.
func TestSweeper_RefusedKeyHidesNoOther(t *testing.T) {
	clientkind.NeedsSharing(t, "the sweeper's reads")
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		own := session(t, p.client)
		var refusals atomic.Int64
		p.setGateway(func(ctx context.Context, txn *pb.TxnRequest) error {
			switch {
			case len(keysPut(txn)) > 0:
				<-ctx.Done()
				return ctx.Err()
			case strings.Contains(txn.String(), "forbidden"):
				refusals.Add(1)
				return rpctypes.ErrGRPCPermissionDenied
			}
			return nil
		})

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		names := []string{"forbidden", "lock"}
		together(len(names), func(i int) { assert.Error(t, concurrency.NewMutex(own, names[i]).Lock(ctx)) })

		// One join arrives after all.
		_, err := s.outside.Put(t.Context(), fmt.Sprintf("lock/%x", own.Lease()), "", clientv3.WithLease(own.Lease()))
		require.NoError(t, err)
		s.Sleep(10 * time.Second)
		require.NotZero(t, refusals.Load())
		require.Empty(t, etcdtest.Keys(t, s.outside, "lock/"))
	})
}

// A program resumes an election with the key of another session, and with a revision that is too high. Its Resign finds
// that ticket gone and an older one in its place, as after a restore.
func TestSweeper_SparesTheOlderTicketOfAnotherSession(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		leader := l.held(t)
		e := concurrency.ResumeElection(l.session, l.name+"/", leader.Key(), leader.Rev()+1)
		require.Equal(t, context.Canceled, e.Resign(cancelled()))
		time.Sleep(time.Second) // the cleanup ends, and the session forgets that the revision was only a claim
		require.NoError(t, e.Resign(t.Context()))
		time.Sleep(time.Second)
		require.True(t, l.owns(t, leader))
	})
}

// releaseEvicted locks m, deletes its key, and unlocks it. The release finds the key gone, so the sweeper reads it once.
func (l *lockTest) releaseEvicted(t *testing.T, m *concurrency.Mutex) {
	t.Helper()
	require.NoError(t, m.Lock(t.Context()))
	l.delete(t, m.Key())
	require.NoError(t, m.Unlock(t.Context()))
}

// Each eviction plans a read of another key, which must not put off the reads that are planned already.
func TestSweeper_FindsALateJoinWhileEvictionsGoOn(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		join := l.delayJoin(nil)
		giveUp(t, l, join)
		require.True(t, join.land(t).Succeeded)

		other := concurrency.NewMutex(l.session, "other")
		for began := time.Now(); len(l.sessionKeys(t)) > 0; time.Sleep(30 * time.Millisecond) {
			require.Less(t, time.Since(began), 10*time.Second, "the key stays for as long as the evictions last")
			l.releaseEvicted(t, other)
		}
	})
}

// Each eviction has another key read, which must not use up the reads for the late join.
func TestSweeper_FindsALateJoinAfterManyReadsOfAnotherKey(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		join := l.delayJoin(nil)
		giveUp(t, l, join)
		other := concurrency.NewMutex(l.session, "other")
		for range 20 {
			l.releaseEvicted(t, other)
			time.Sleep(time.Second)
		}

		require.True(t, join.land(t).Succeeded)
		time.Sleep(time.Minute)
		require.Empty(t, l.sessionKeys(t))
	})
}

// loseJoins makes calls for the names give up together, while their joins are held on the way to the server.
func (l *lockTest) loseJoins(t *testing.T, names ...string) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	joins := l.faults.HoldAll(fault.Txn)
	defer joins.Open()
	together(len(names), func(i int) {
		assert.Equal(t, context.DeadlineExceeded, concurrency.NewElection(l.session, names[i]).Campaign(ctx, ""))
	})
}

// landJoin does what a join of [lockTest.loseJoins] would do if it arrived now.
func (l *lockTest) landJoin(t *testing.T, name string) {
	l.put(t, fmt.Sprintf("%s/%x", name, l.session.Lease()), l.session.Lease())
}

// The keys share their reads, which the server refuses. The read of one key alone is refused once, too.
func TestSweeper_RefusedReadsLoseNoKey(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		names := []string{"a", "b", "c"}
		l.loseJoins(t, names...)
		l.faults.Refuse(fault.Txn, 1e6, codes.InvalidArgument, rpctypes.ErrTooManyOps.Error())
		l.deny(fault.Get)
		time.Sleep(10 * time.Second)
		l.faults.Clear()

		for _, name := range names {
			l.landJoin(t, name)
		}
		time.Sleep(time.Minute)
		require.Empty(t, l.sessionKeys(t))
	})
}

// Two evictions have the key read twice. The response to the first read comes when the sweeper has finished with those, and
// has begun to look for a late join.
func TestSweeper_FindsALateJoinAfterAnOvertakenRead(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		first := l.faults.HoldAnswer(fault.Get, 1)
		for range 2 {
			l.releaseEvicted(t, l.mutex)
			time.Sleep(200 * time.Millisecond)
		}
		l.loseJoins(t, "other") // its read takes the second one along
		etcdtest.Settle()
		l.loseJoins(t, l.name)
		etcdtest.Settle()
		first.Open()
		time.Sleep(time.Second)

		l.landJoin(t, l.name)
		time.Sleep(time.Minute)
		require.Empty(t, l.sessionKeys(t))
	})
}

// loseJoinOfThrottledCaller loses a join behind a wrapper, and holds all reads until the gate is opened.
func (l *lockTest) loseJoinOfThrottledCaller(t *testing.T) *fault.Gate {
	l.client.KV = struct{ clientv3.KV }{l.client.KV}
	reads := l.faults.HoldAll(fault.Get)
	l.loseJoins(t, l.name)
	return reads
}

// Behind a wrapper, the reads of a key are far apart, but only after one that has shown whether the key exists.
func TestSweeper_SoonRepeatsAReadThatHasTimedOut(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		reads := l.loseJoinOfThrottledCaller(t)
		l.landJoin(t, l.name)
		time.Sleep(25 * time.Second) // two reads time out

		reads.Open()
		time.Sleep(15 * time.Second)
		require.Empty(t, l.sessionKeys(t))
	})
}

func TestSweeper_ForgetsACallerThatIsThrottledForGood(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.loseJoinOfThrottledCaller(t)
		time.Sleep(time.Hour)

		reads := l.faults.Count(fault.Get)
		time.Sleep(time.Hour)
		require.Equal(t, reads, l.faults.Count(fault.Get))
	})
}

func TestSweeper_FindsAVeryLateJoinAfterReadsHaveTimedOut(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		reads := l.loseJoinOfThrottledCaller(t)
		time.Sleep(21 * time.Second)
		reads.Open()

		time.Sleep(5*time.Minute - 21*time.Second) // until shortly before a read
		reads = l.faults.HoldAll(fault.Get)
		time.Sleep(time.Minute)
		reads.Open()

		time.Sleep(9 * time.Minute)
		l.landJoin(t, l.name)
		time.Sleep(time.Hour)
		require.Empty(t, l.sessionKeys(t))
	})
}
