package contention

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

// These are the situations that a row can't describe.

func TestABusyProcessLetsOthersCommit(t *testing.T) {
	for _, n := range []int{2, 4, 8} {
		t.Run(fmt.Sprint(n, " goroutines"), func(t *testing.T) {
			t.Parallel()
			virtual.Run(t, virtual.Options{Seed: *seed}, func(b *virtual.Bubble) {
				upstream := waitBeside(newService(b, with(goroutines(n)), library.Upstream, "busy"))
				here := waitBeside(newService(b, with(goroutines(n)), library.Here, "busy"))
				b.T().Logf("upstream %v, here %v", upstream, here)
				require.Less(b.T(), here, upstream*3/2)
			})
		})
	}
}

// waitBeside keeps a service busy, and returns how long the same transaction takes on average for a process
// that is a third farther from the server. That process gives up after a second.
func waitBeside(near *service) time.Duration {
	farther := near.row
	farther.roundTrip += near.roundTrip / 3
	far := newService(near.bubble, farther, near.library, "far")
	far.prefix = near.prefix

	var running sync.WaitGroup
	defer running.Wait()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	for caller := range near.goroutines {
		time.Sleep(time.Microsecond)
		running.Go(func() {
			for ctx.Err() == nil {
				near.transact(ctx, caller, 0)
			}
		})
	}

	const calls = 8
	var total time.Duration
	for range calls {
		time.Sleep(50 * ms)
		called := time.Now()
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		far.transact(ctx, 0, 0)
		cancel()
		total += time.Since(called)
	}
	return total / calls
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

func TestAFewAttemptsSufficeWithinOneClient(t *testing.T) {
	for _, r := range []row{
		with(), with(own(3)), with(work(15 * ms)), with(keys(allocator)), with(level(concurrency.RepeatableReads)),
	} {
		t.Run(r.String(), func(t *testing.T) {
			t.Parallel()
			virtual.Run(t, virtual.Options{Seed: *seed}, func(b *virtual.Bubble) {
				s := newService(b, r, library.Here, "limited")
				atOnce(burstSize, func(number int) {
					_, err := concurrency.NewSTM(s.conns[0], func(stm concurrency.STM) error {
						s.apply(stm, number)
						return nil
					}, concurrency.WithIsolation(r.level), concurrency.WithMaxAttempts(3))
					assert.NoError(b.T(), err)
				})
			})
		})
	}
}
