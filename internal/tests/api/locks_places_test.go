package api_test

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

// A server with 50 requests a second shares a lock with two workers, in virtual time.
func TestPlaces_BusyProcessGetsItsShare(t *testing.T) {
	testsize.Large(t)
	t.Parallel()
	wait := concurrency.MaxWait(time.Second)
	withDeadline := func(ctx context.Context, p *process, _ int) {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		p.work(ctx)
	}
	for name, c := range map[string]struct {
		ask         func(ctx context.Context, p *process, i int)
		least, most float64 // turns of the server for one of a worker
		workerTurns int64   // the fewest of the 100 that each worker gets
	}{
		"MaxWait": {func(ctx context.Context, p *process, _ int) { p.work(ctx, wait) }, 0.9, 1.2, 30},
		"Metadata": {func(ctx context.Context, p *process, i int) {
			withDeadline(metadata.AppendToOutgoingContext(ctx, "request", strconv.Itoa(i)), p, i)
		}, 0.9, 1.2, 30},
		"Readers": {func(ctx context.Context, p *process, _ int) { p.work(ctx, wait, concurrency.Shared()) }, 10, 32, 22},
		"Mixed": {func(ctx context.Context, p *process, i int) {
			if i%3 == 0 {
				p.work(ctx, wait)
			} else {
				p.work(ctx, wait, concurrency.Shared())
			}
		}, 0.25, clientkind.Pick(2.4, 32), 30}, // if places are not passed on, any turn of the server may serve all its waiting readers
	} {
		t.Run(name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				ctx, stop := context.WithCancel(t.Context())
				server, workers := s.process("server"), []*process{s.process("one"), s.process("two")}
				var running sync.WaitGroup
				for _, worker := range workers {
					running.Go(func() {
						for ctx.Err() == nil {
							worker.work(ctx)
						}
					})
				}
				for i := range 750 {
					if i == 250 { // the calls have piled up
						server.turns.Store(0)
						workers[0].turns.Store(0)
					}
					running.Go(func() { c.ask(ctx, server, i) })
					s.Sleep(20 * time.Millisecond)
				}
				turns := workers[0].turns.Load()
				share := float64(server.turns.Load()) / float64(turns)
				stop()
				running.Wait()
				require.GreaterOrEqual(t, turns, c.workerTurns)
				require.GreaterOrEqual(t, share, c.least)
				require.LessOrEqual(t, share, c.most)
			})
		})
	}
}

func TestPlaces_OutliveTheirCalls(t *testing.T) {
	clientkind.NeedsSharing(t, "places")
	r := &record{}
	runService(t, func(t *testing.T, s *service) {
		other := s.process("other")
		held := mustAcquire(t, other.Locks, "lock")
		first := s.start("lock", concurrency.MaxWait(time.Minute))
		place := etcdtest.Keys(t, s.outside, "lock/")[1].CreateRevision
		second := s.start("lock")
		s.Sleep(time.Minute)
		requireNotAcquired(t, first.Wait(t), concurrency.ErrLocked)
		require.NoError(t, held.Release(t.Context()))
		require.NoError(t, second.Wait(t))
		acquired, joined := r.one(t, "Acquired").line, r.of("Joined")
		require.Equal(t, place, acquired.Token)
		require.Len(t, joined, 2, "each call has joined")
		require.Equal(t, acquired.ID, joined[1].line.ID)
	}, r.option())
}

// Metrics tell a wait that has timed out from a try by its Waiting event.
func TestPlaces_LateResponseCountsAsAWait(t *testing.T) {
	t.Parallel()
	for range 10 { // the call may give up before or after its place has begun to wait
		t.Run("", func(t *testing.T) {
			r := &record{}
			runService(t, func(t *testing.T, s *service) {
				held := mustAcquire(t, s.process("other").Locks, "lock")
				s.current()
				s.network.Stall(1500 * time.Millisecond)
				requireNotAcquired(t, s.Do(t.Context(), "lock", noWork, concurrency.MaxWait(time.Second)), concurrency.ErrLocked)
				require.Equal(t, held.Key(), r.one(t, "Waiting").line.Ahead)
			}, r.option())
		})
	}
}

func TestPlaces_CallsAreServedInOrder(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		for _, opts := range [][]concurrency.LockOption{nil, {concurrency.Permits(3)}} {
			held := mustAcquire(t, s.Locks, "lock")
			var mu sync.Mutex
			var served []int
			var calls sync.WaitGroup
			for i := range 20 {
				calls.Go(func() {
					ctx, cancel := context.WithCancel(t.Context())
					defer cancel()
					if i%4 == 0 { // it leaves its place to a later call
						time.AfterFunc(time.Second, cancel)
					}
					_ = p.Do(ctx, "lock", func(context.Context, *concurrency.Held) error {
						mu.Lock()
						served = append(served, i)
						mu.Unlock()
						s.Sleep(time.Duration(50+20*i) * time.Millisecond)
						return nil
					}, opts...)
				})
				s.Sleep(10 * time.Millisecond)
			}
			s.Sleep(2 * time.Second)
			require.NoError(t, held.Release(t.Context()))
			calls.Wait()
			require.Len(t, served, 15)
			if opts != nil { // three begin at the same instant
				require.ElementsMatch(t, []int{1, 2, 3}, served[:3])
				served = served[3:]
			}
			require.IsIncreasing(t, served)
		}
	})
}

func TestPlaces_HandOverTakesOneRequest(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		former := mustAcquire(t, p.Locks, "lock")
		first := former
		var calls sync.WaitGroup
		for range 20 {
			calls.Go(func() {
				assert.NoError(t, p.Do(t.Context(), "lock", func(ctx context.Context, held *concurrency.Held) error {
					resp, err := s.outside.Txn(ctx).If(former.IsOwner()).Commit()
					assert.True(t, err == nil && !resp.Succeeded, "the former holder owns nothing")
					assert.Greater(t, held.Token(), former.Token())
					former = held
					return nil
				}))
			})
		}
		s.Sleep(10 * time.Millisecond)
		p.sent()
		require.NoError(t, first.Release(t.Context()))
		calls.Wait()
		_, requests := p.sent()
		require.Equal(t, clientkind.Pick(21, 41), requests)
	})
}

func TestPlaces_EvictionFreesTheNameForOthers(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		hung := mustAcquire(t, s.Locks, "lock")
		waiter := s.start("lock")
		_, err := s.outside.Delete(t.Context(), hung.Key())
		require.NoError(t, err)
		s.Sleep(time.Second)
		require.NoError(t, s.process("other").Do(t.Context(), "lock", noWork, concurrency.MaxWait(0)))
		etcdtest.RequireBlocked(t, waiter)
		err = s.Do(t.Context(), "lock", noWork, concurrency.MaxWait(time.Second))
		requireNotAcquired(t, err, concurrency.ErrLocked)
		require.EqualError(t, err, `concurrency: lock not acquired: "lock": it is locked, and the holder is in this process`)
		require.ErrorIs(t, hung.Release(t.Context()), concurrency.ErrLockLost)
		require.NoError(t, waiter.Wait(t))
	})
}

// The release is refused, because its key is gone, and with it the join of the next call.
func TestPlaces_HandOverAfterUnnoticedEviction(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		other, next := s.process("other"), (*etcdtest.Call)(nil)
		var rival *concurrency.Held
		require.ErrorIs(t, s.Do(t.Context(), "lock", func(ctx context.Context, held *concurrency.Held) error {
			next = etcdtest.Go(func() error { return s.Do(t.Context(), "lock", noWork) })
			_, err := s.outside.Delete(ctx, held.Key())
			rival = mustAcquire(t, other.Locks, "lock")
			return err
		}), concurrency.ErrKeyDeleted)
		etcdtest.RequireBlocked(t, next)
		require.NoError(t, rival.Release(t.Context()))
		require.NoError(t, next.Wait(t))
	})
}

func TestPlaces_PanicOfTheClientReachesTheCall(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		held := mustAcquire(t, p.Locks, "lock")
		reader := startBlocked(t, t.Context(), func(ctx context.Context) error {
			assert.PanicsWithValue(t, "interceptor", func() { _ = p.Do(ctx, "lock", noWork, concurrency.Shared()) })
			return nil
		})
		p.setGateway(func(_ context.Context, txn *pb.TxnRequest) error {
			if keysPut(txn) != nil {
				p.setGateway(nil)
				panic("interceptor")
			}
			return nil
		})
		require.NoError(t, held.Release(t.Context()))
		require.NoError(t, reader.Wait(t))
		require.NoError(t, p.try(t))
	})
}

// The hand-over is applied after the next call has gone. Then the client panics, or a proxy sends it again.
func TestPlaces_HandOverToNobodyLeavesNoKey(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		for _, then := range []func(){func() { panic("interceptor") }, func() {}} {
			held := mustAcquire(t, p.Locks, "lock")
			ctx, giveUp := context.WithCancel(t.Context())
			next := startBlocked(t, ctx, func(ctx context.Context) error { return p.Do(ctx, "lock", noWork) })
			p.setGateway(func(_ context.Context, txn *pb.TxnRequest) error {
				p.setGateway(nil)
				giveUp()
				require.ErrorIs(t, next.Wait(t), context.Canceled)
				s.repeat([]*pb.TxnRequest{txn})
				then()
				return nil
			})
			func() {
				defer func() { _ = recover() }()
				_ = held.Release(t.Context())
			}()
			s.Sleep(time.Second)
			require.Empty(t, etcdtest.Keys(t, s.outside, "lock/"))
			s.Sleep(time.Minute) // until the sweep rarely looks for the key
		}
	})
}

// Readers that keep failing get the next turn, but only if one of them is left.
func TestPlaces_WriterIsServedAfterAllReadersHaveGivenUp(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		held := mustAcquire(t, s.Locks, "lock")
		for range 20 {
			requireNotAcquired(t, s.Do(t.Context(), "lock", noWork, concurrency.Shared(), concurrency.MaxWait(0)), concurrency.ErrLocked)
		}
		writer := s.start("lock")
		require.NoError(t, held.Release(t.Context()))
		require.NoError(t, promptly(t, writer))
	})
}
