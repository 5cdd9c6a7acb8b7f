package contention

import (
	"cmp"
	"context"
	"sync"
	"time"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

// A mix is unlike transactions that share their clients and keys. The first kind says where they all run.
type mix struct {
	name   string
	kinds  []row // each is judged on its own
	losers losers
}

// losers are transactions that hardly ever commit, with either library, because another process keeps writing a key.
type losers struct {
	row
	over    sharedKeys    // the counter or the price
	every   time.Duration // it is written
	timeout time.Duration // after which the next loser begins; 0: none
}

var mixes = []mix{
	{
		name:  "repeatable-losers",
		kinds: []row{with(goroutines(4))},
		losers: losers{
			row: with(keys(priced), goroutines(4), level(concurrency.RepeatableReads)), over: price, every: 8 * ms,
		},
	},
	{
		name:   "brief-losers",
		kinds:  []row{with(goroutines(4))},
		losers: losers{row: with(keys(pricing), goroutines(2)), over: price, every: 8 * ms, timeout: 250 * ms},
	},
	{
		name:  "slow-losers",
		kinds: []row{with(goroutines(4))},
		losers: losers{
			row: with(own(3), goroutines(4), level(concurrency.RepeatableReads)), over: counter, every: 30 * ms,
		},
	},
	{
		name:   "saturated-losers",
		kinds:  []row{with(busy, goroutines(4))},
		losers: losers{row: with(keys(both), goroutines(2)), over: price, every: 3 * ms},
	},
	{
		name: "two-hot-keys",
		kinds: []row{
			with(busy, goroutines(6)),
			with(busy, goroutines(6), keys(price)),
			with(busy, goroutines(4), keys(both)),
		},
	},
}

// unmixed returns a mix of one kind for each row. Their names have the prefix.
func unmixed(prefix string, rows []row) (each []mix) {
	for _, r := range rows {
		each = append(each, mix{name: prefix + r.String(), kinds: []row{r}})
	}
	return each
}

// run calls load with a new service for each kind, all at once and beside the losers.
func (m mix) run(b *virtual.Bubble, lib library.Library, name string, load func(kind int, s *service)) {
	first := newService(b, m.kinds[0], lib, name)
	if m.losers.goroutines > 0 {
		stop := m.losers.start(first.beside(m.losers.row))
		defer stop()
	}

	atOnce(len(m.kinds), func(kind int) {
		time.Sleep(time.Duration(kind) * 100 * time.Microsecond) // fixes their order
		load(kind, first.beside(m.kinds[kind]))
	})
}

// maxLosing is longer than any load. It ends one that the losers block.
const maxLosing = 20 * time.Second

// start starts the losers on s, and the process to which they lose.
func (l losers) start(s *service) (stop func()) {
	ctx, cancel := context.WithTimeout(context.Background(), maxLosing)
	var running sync.WaitGroup

	writer, _ := s.bubble.Client(s.prefix + "writer")
	running.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(l.every) {
			// A slow response must not delay the next write.
			running.Go(func() { writer.Put(ctx, s.prefix+string(l.over), "0") })
		}
	})

	for caller := range l.goroutines {
		time.Sleep(time.Microsecond)
		running.Go(func() {
			for ctx.Err() == nil {
				ctx, cancel := context.WithTimeout(ctx, cmp.Or(l.timeout, maxLosing))
				s.transact(ctx, caller, arrivalSize+caller)
				cancel()
			}
		})
	}

	return func() {
		cancel()
		running.Wait()
	}
}
