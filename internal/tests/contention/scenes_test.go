package contention

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

// These are the situations that a row can't describe.

func TestABusyProcessLetsOthersCommit(t *testing.T) {
	testsize.Large(t)
	for _, n := range []int{2, 4, 8} {
		t.Run(fmt.Sprint(n, " goroutines"), func(t *testing.T) {
			t.Parallel()
			virtual.Run(t, virtual.Options{Seed: *seed}, func(b *virtual.Bubble) {
				upstream := waitFarFrom(newService(b, with(goroutines(n)), library.Upstream, "busy"))
				here := waitFarFrom(newService(b, with(goroutines(n)), library.Here, "busy"))
				b.T().Logf("upstream %v, here %v", upstream, here)
				require.Less(b.T(), here, 2*upstream)
			})
		})
	}
}

func TestQuickTransactionsLetASlowerOneCommit(t *testing.T) {
	testsize.Large(t)
	for _, slower := range []row{with(keys(allocator)), with(work(15 * ms))} {
		virtual.Run(t, virtual.Options{Seed: *seed}, func(b *virtual.Bubble) {
			quick := newService(b, with(goroutines(4)), library.Here, "quick")
			slow := newService(b, slower, library.Here, "slow")
			slow.conns = quick.conns
			require.Less(b.T(), waitBeside(quick, slow), 900*ms, "%v", slower)
		})
	}
}

// Their attempts outlast a turn. But while one waits to have the key to itself, the quick ones wait too, and another wins.
func TestSlowReadersGetThroughTogether(t *testing.T) {
	testsize.Large(t)
	repeatable := level(concurrency.RepeatableReads)
	virtual.Run(t, virtual.Options{Seed: *seed}, func(b *virtual.Bubble) {
		quick := newService(b, with(repeatable), library.Here, "service")
		slow := quick.beside(with(repeatable, own(2)))

		var running sync.WaitGroup
		defer running.Wait()
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		defer cancel()
		for caller := range 3 {
			running.Go(func() {
				for ctx.Err() == nil {
					quick.transact(ctx, caller, caller)
				}
			})
		}

		const slowOnes = 6
		var committed atomic.Int64
		atOnce(slowOnes, func(number int) {
			time.Sleep(time.Duration(number) * 100 * ms)
			ok := slow.transact(ctx, number, number)
			if ok {
				committed.Add(1)
			}
		})
		require.Greater(b.T(), committed.Load(), int64(slowOnes/2))
	})
}

// Others with few attempts can't race, so they depend on the losers to leave the queue.
func TestLosersOverAnotherKeyLetOthersCommit(t *testing.T) {
	testsize.Large(t)
	for _, l := range []concurrency.Isolation{concurrency.SerializableSnapshot, concurrency.RepeatableReads} {
		m := mix{
			kinds:  []row{with()},
			losers: losers{row: with(keys(priced), goroutines(2), level(l)), over: price, every: 8 * ms},
		}
		virtual.Run(t, virtual.Options{Seed: *seed}, func(b *virtual.Bubble) {
			m.run(b, library.Here, "limited", func(_ int, s *service) {
				// A conflict over the counter draws the losers into its queue.
				s.transact(context.Background(), 0, 0)
				time.Sleep(3 * s.roundTrip)

				took := atOnce(burstSize, func(number int) {
					_, err := concurrency.NewSTM(s.conns[0], func(stm concurrency.STM) error {
						s.apply(stm, number)
						return nil
					}, concurrency.WithMaxAttempts(10))
					assert.NoError(b.T(), err)
				})
				// One that can't run on the result of another needs two round trips, as at RepeatableReads.
				assert.Less(b.T(), took, clientkind.Pick[time.Duration](2, 3)*burstSize*s.roundTrip, levelNames[l])
			})
		})
	}
}

// Another process writes the counter more often than the losers can run, and this one keeps their second key busy.
func TestSlowLosersOverTwoBusyKeysLetOthersCommit(t *testing.T) {
	testsize.Large(t)
	t.Parallel()
	m := mix{
		kinds:  []row{with(), with(keys(price), goroutines(4))},
		losers: losers{row: with(keys(both), goroutines(4), work(15*ms)), over: counter, every: 23 * ms},
	}
	virtual.Run(t, virtual.Options{Seed: *seed}, func(b *virtual.Bubble) {
		m.run(b, library.Here, "two keys", func(_ int, s *service) {
			if s.shared == price {
				time.Sleep(100 * ms)
				s.share(800, s.goroutines, new(atomic.Int64))
				return
			}
			increments := s.serve(arrivals{name: "increments", perSecond: 30, timeout: time.Second})
			assert.Less(b.T(), increments.missed, 5.0, "missed deadlines, of 100")
		})
	})
}

// waitFarFrom is waitBeside for the same transaction in a process that is a third farther from the server.
func waitFarFrom(busy *service) time.Duration {
	farther := busy.row
	farther.roundTrip += busy.roundTrip / 3
	return waitBeside(busy, newService(busy.bubble, farther, busy.library, "far"))
}

// waitBeside keeps one service busy, and returns how long a transaction of another one on the same keys takes
// on average. It gives each up after a second.
func waitBeside(busy, other *service) time.Duration {
	other.prefix = busy.prefix

	var running sync.WaitGroup
	defer running.Wait()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	for caller := range busy.goroutines {
		time.Sleep(time.Microsecond)
		running.Go(func() {
			for ctx.Err() == nil {
				busy.transact(ctx, caller, 1+caller)
			}
		})
	}

	rng := busy.bubble.Rand("calls")
	var calls int
	var total time.Duration
	for ; total < 5*time.Second; calls++ {
		time.Sleep(seconds(rng.Float64() / 20))
		called := time.Now()
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		other.transact(ctx, 0, 0)
		cancel()
		total += time.Since(called)
	}
	return total / time.Duration(calls)
}

// atOnce calls f on n goroutines, and returns how long they have taken.
func atOnce(n int, f func(number int)) time.Duration {
	begin := time.Now()
	var running sync.WaitGroup
	for number := range n {
		running.Go(func() { f(number) })
	}
	running.Wait()
	return time.Since(begin)
}

func TestWaitersSoonLearnThatNothingIsLeft(t *testing.T) {
	testsize.Large(t)
	t.Parallel()
	virtual.Run(t, virtual.Options{Seed: *seed}, func(b *virtual.Bubble) {
		s := newService(b, with(own(1)), library.Here, "sale")
		soldOut := errors.New("sold out")
		took := atOnce(500, func(buyer int) {
			_, err := concurrency.NewSTM(s.conns[0], func(stm concurrency.STM) error {
				s.updateOwn(stm, buyer)
				if s.increment(stm, "sold") > 3 {
					return soldOut
				}
				return nil
			})
			if err != nil {
				assert.Same(b.T(), soldOut, err)
			}
		})
		require.Less(b.T(), took, 15*s.roundTrip)
	})
}
