package contention

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"example.com/etcd/concurrency"
)

const ms = time.Millisecond

// A row is a workload and the place where it runs.
type row struct {
	shared  sharedKeys
	own     int           // keys that only this transaction reads and writes
	work    time.Duration // that the function takes besides its reads
	order   order
	callers callers
	level   concurrency.Isolation

	goroutines, clients int

	roundTrip time.Duration
	jitter    int           // by how many percent a round trip may differ from that
	sync      time.Duration // that a commit takes longer than a read
	server    server
}

// sharedKeys says over which keys the transactions conflict.
type sharedKeys string

const (
	counter   sharedKeys = "counter"
	pair      sharedKeys = "pair"      // two counters, in either order
	allocator sharedKeys = "allocator" // a counter, and the key that its value names
	quota     sharedKeys = "quota"     // one of four tenants, and their total
	smallBank sharedKeys = "bank5"     // two of 5 accounts
	largeBank sharedKeys = "bank50"    // two of 50

	// These are for mixes.
	price   sharedKeys = "price"   // another counter
	both    sharedKeys = "both"    // the counter and the price, in either order
	priced  sharedKeys = "priced"  // the counter, and the price, which it only reads
	pricing sharedKeys = "pricing" // the counter, and the price, which it only writes
)

// order says whether the shared keys come before or after the own keys and the work.
type order string

const (
	sharedFirst order = "first"
	sharedLast  order = "last"
)

// callers says which transactions have own keys and work.
type callers string

const (
	alike callers = "alike"
	mixed callers = "mixed" // a random half
)

type server string

const (
	idle      server = "idle"
	saturated server = "saturated" // it handles 1,000 requests a second
	lopsided  server = "lopsided"  // one of three members responds five round trips late
)

var levelNames = [...]string{"snapshot", "serializable", "repeatable", "committed"}

func (r row) String() string {
	return fmt.Sprintf("%s-%s,own=%d,work=%v,%s,%s,%don%d,rtt=%v±%d,sync=%v,%s", r.shared, r.order, r.own, r.work,
		r.callers, levelNames[r.level], r.goroutines, r.clients, r.roundTrip, r.jitter, r.sync, r.server)
}

// A change makes a row differ from the plain counter.
type change func(*row)

func keys(s sharedKeys) change             { return func(r *row) { r.shared = s } }
func own(n int) change                     { return func(r *row) { r.own = n } }
func work(d time.Duration) change          { return func(r *row) { r.work = d } }
func level(l concurrency.Isolation) change { return func(r *row) { r.level = l } }
func goroutines(n int) change              { return func(r *row) { r.goroutines = n } }
func clients(n int) change                 { return func(r *row) { r.clients = n } }
func syncing(d time.Duration) change       { return func(r *row) { r.sync = d } }
func last(r *row)                          { r.order = sharedLast }
func uneven(r *row)                        { r.jitter = 50 }
func slowMember(r *row)                    { r.server = lopsided }
func distant(r *row)                       { r.roundTrip = 600 * ms }
func half(r *row)                          { r.callers = mixed }

// busy brings the server near enough for 16 goroutines to saturate it.
func busy(r *row) {
	r.server = saturated
	r.roundTrip = 2 * ms
}

func with(changes ...change) row {
	r := row{
		shared: counter, order: sharedFirst, callers: alike, goroutines: 16, clients: 1,
		roundTrip: 10 * ms, jitter: 10, server: idle,
	}
	for _, apply := range changes {
		apply(&r)
	}
	return r
}

// sample is what make test plays.
var sample = []row{
	with(work(25 * ms)),
}

// chosen differ from the plain counter in few respects, so a failure points to its cause.
var chosen = []row{
	with(),
	with(busy),
	with(goroutines(2)),
	with(clients(4)),
	with(level(concurrency.RepeatableReads)),
	with(own(1)),
	with(own(3)),
	with(own(8)),
	with(own(3), half),
	with(own(3), uneven),
	with(uneven),
	with(slowMember),
	with(own(1), distant),
	with(own(3), syncing(10*ms)),
	with(own(3), last, level(concurrency.RepeatableReads)),
	with(own(3), level(concurrency.ReadCommitted)),
	with(work(25*ms), goroutines(64)),
	with(work(15*ms), last),
	with(work(15*ms), half),
	with(keys(pair)),
	with(keys(allocator)),
	with(keys(quota)),
	with(keys(smallBank)),
	with(keys(largeBank)),
	with(busy, goroutines(64)),
	with(busy, own(1)),
	with(busy, own(3)),
	with(busy, work(ms)),
	with(busy, level(concurrency.RepeatableReads)),
	with(busy, keys(allocator)),
	with(busy, keys(quota)),
	with(busy, keys(smallBank)),
}

// combinations is the number of rows that are drawn, for the shapes that nobody has thought of.
const combinations = 24

// otherRows returns all rows but the sample.
func otherRows(seed uint64) []row {
	rows := slices.Clone(chosen)
	rng := rand.New(rand.NewPCG(seed, 0))
	for range combinations {
		rows = append(rows, row{
			shared:     oneOf(rng, counter, pair, allocator, quota, smallBank, largeBank),
			own:        oneOf(rng, 0, 0, 1, 2, 4, 8),
			work:       oneOf(rng, 0, 0, ms, 5*ms, 50*ms),
			order:      oneOf(rng, sharedFirst, sharedLast),
			callers:    oneOf(rng, alike, mixed),
			level:      oneOf(rng, concurrency.SerializableSnapshot, concurrency.Serializable, concurrency.RepeatableReads),
			goroutines: oneOf(rng, 4, 8, 16, 32),
			clients:    oneOf(rng, 1, 1, 2, 4),
			roundTrip:  oneOf(rng, 2*ms, 10*ms, 80*ms),
			jitter:     10,
			sync:       oneOf(rng, 0, 2*ms, 20*ms),
			server:     oneOf(rng, idle, saturated),
		})
	}
	return rows
}

func oneOf[T any](rng *rand.Rand, values ...T) T { return values[rng.IntN(len(values))] }
