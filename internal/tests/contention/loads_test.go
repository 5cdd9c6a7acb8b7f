package contention

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// The sizes of the loads, in transactions.
const (
	loopSize    = 160
	burstSize   = 48
	arrivalSize = 240
)

// A pace is how a service got through transactions without a deadline.
type pace struct {
	perSecond float64
	requests  float64       // of the whole mix, for each transaction
	slowest   time.Duration // of the transactions
}

// loop lets each goroutine of the row run one transaction after the other. The kinds of a mix count them together,
// so that a kind that starves can't catch up when the others are through.
func (s *service) loop(kinds int) pace { return s.share(kinds*loopSize, s.goroutines, &s.looped) }

// burst starts all transactions at once.
func (s *service) burst() pace { return s.share(burstSize, burstSize, new(atomic.Int64)) }

// alone returns how long a transaction takes if no other of its kind runs.
func (s *service) alone() time.Duration { return s.share(8, 1, new(atomic.Int64)).slowest }

// share lets goroutines run transactions until n have started, and waits for all.
func (s *service) share(n, goroutines int, started *atomic.Int64) pace {
	begin := time.Now()
	took := make([]time.Duration, n)
	var committed atomic.Int64
	var running sync.WaitGroup
	for caller := range goroutines {
		time.Sleep(time.Microsecond) // in virtual time, this fixes their order
		running.Go(func() {
			for {
				number := int(started.Add(1)) - 1
				if number >= n {
					return
				}
				called := time.Now()
				s.transact(context.Background(), caller, number)
				committed.Add(1)
				took[number] = time.Since(called)
			}
		})
	}
	running.Wait()

	return pace{
		perSecond: float64(committed.Load()) / time.Since(begin).Seconds(),
		requests:  float64(s.requests.Load()) / float64(n),
		slowest:   slices.Max(took),
	}
}

// arrivals are transactions that come at random, whether or not the earlier ones have ended.
type arrivals struct {
	name      string // determines their times
	burst     int    // of them come at once, at the beginning
	perSecond float64
	timeout   time.Duration
}

// An outcome is how a service has served arrivals.
type outcome struct {
	missed  float64       // deadlines, of 100
	settled time.Duration // the median latency of the last third
}

func (s *service) serve(a arrivals) outcome {
	rng := s.bubble.Rand(a.name)
	took := make([]time.Duration, arrivalSize)
	var missed atomic.Int64
	var running sync.WaitGroup
	for number := range arrivalSize {
		time.Sleep(time.Microsecond)
		if number >= a.burst {
			time.Sleep(seconds(rng.ExpFloat64() / a.perSecond))
		}
		running.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), a.timeout)
			defer cancel()
			called := time.Now()
			if !s.transact(ctx, number, number) {
				missed.Add(1)
			}
			took[number] = time.Since(called)
		})
	}
	running.Wait()

	lastThird := took[arrivalSize*2/3:]
	slices.Sort(lastThird)
	return outcome{missed: 100 * float64(missed.Load()) / arrivalSize, settled: lastThird[len(lastThird)/2]}
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
