package stmhistory

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

const (
	// guardKey makes the guards false while it exists.
	guardKey = "guard"
	// receipts is the prefix below which each call that writes puts its ID.
	receipts = "done/"
)

var errDeclined = errors.New("declined")

// A call is one random call of NewSTM, and its record.
type call struct {
	world   *world
	id      string
	level   concurrency.Isolation
	guarded bool

	attempts    []*attempt
	from, until int64 // the revisions of the store when it began and ended
	ended       time.Time
	resp        *clientv3.TxnResponse
	err         error
}

// An attempt is the record of one run of the function.
type attempt struct {
	steps   []step
	until   int64 // the revision of the store when it ended
	blocked bool
}

func (a *attempt) wrote() bool { return slices.ContainsFunc(a.steps, step.writes) }

// read reports whether the attempt is sure to have read the store, and not only its own writes.
func (a *attempt) read() bool { return len(a.steps) > 0 && !a.steps[0].writes() }

func oneOf[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

func (c *call) run(client *clientv3.Client, r *rand.Rand) {
	timeout := 5 * time.Second
	if r.IntN(4) == 0 {
		timeout = 30 * time.Millisecond
	}
	ctx, cancel := context.WithTimeout(c.world.T().Context(), timeout)
	defer cancel()

	program := r.Uint64()
	apply := func(stm concurrency.STM) error {
		if r.IntN(4) == 0 {
			program++ // other values lead a function to other keys
		}
		a := new(attempt)
		c.attempts = append(c.attempts, a)
		defer func() { a.until = c.world.revision() }()
		c.takeSteps(stm, a, rand.New(rand.NewPCG(program, 0)))

		switch n := r.IntN(20); {
		case n == 0:
			return errDeclined
		case n < 6 && a.read() && c.level != concurrency.ReadCommitted:
			a.blocked = true
			stm.Retry()
		case a.wrote():
			stm.Put(receipts+c.id, "")
		}
		return nil
	}

	c.from = c.world.revision()
	c.resp, c.err = concurrency.NewSTM(client, apply, append(c.chooseOptions(r), concurrency.WithAbortContext(ctx))...)
	c.until, c.ended = c.world.revision(), time.Now()
}

func (c *call) chooseOptions(r *rand.Rand) []concurrency.STMOption {
	if r.IntN(2) == 0 {
		c.level = oneOf(r, concurrency.Serializable, concurrency.RepeatableReads, concurrency.ReadCommitted)
	}
	opts := []concurrency.STMOption{concurrency.WithIsolation(c.level)}

	c.guarded = r.IntN(6) == 0
	if c.guarded {
		opts = append(opts, concurrency.WithGuard(clientv3.Compare(clientv3.Version(guardKey), "=", 0)))
	}

	w := c.world
	for _, rare := range []concurrency.STMOption{
		concurrency.WithPrefetch(w.key(r), w.key(r), w.key(r)),
		concurrency.WithPrefetchRange(w.interval(r)),
		concurrency.WithPrefetchRange(w.interval(r)),
		concurrency.WithMaxAttempts(1 + r.IntN(40)),
		concurrency.WithMaxTxnOps(2 + r.IntN(20)),
	} {
		if r.IntN(8) == 0 {
			opts = append(opts, rare)
		}
	}
	return opts
}

func (c *call) takeSteps(stm concurrency.STM, a *attempt, r *rand.Rand) {
	w := c.world
	take := func(s step) (kvs []*mvccpb.KeyValue) {
		if s.method == put {
			s.value = fmt.Sprint(c.id, "/", len(c.attempts), "/", len(a.steps))
		}
		s.saw, kvs = s.on(stm)
		a.steps = append(a.steps, s)
		return kvs
	}

	if w.hotKey && r.IntN(5) > 0 {
		take(step{method: entry, key: "k00"})
		take(step{method: put, key: "k00"})
	}
	for range 1 + r.IntN(6) {
		key := w.key(r)
		begin, end := w.interval(r)
		switch n := r.IntN(24); {
		case n < 6:
			take(step{method: entry, key: key})
		case n < 7:
			take(step{method: rev, key: key})
		case n < 9:
			take(step{method: rangeAll, key: begin, end: end})
		case n < 11:
			take(step{method: rangeN, key: begin, end: end, n: 1 + r.IntN(3)})
		case n < 12: // as the consumer of a queue does
			for _, kv := range take(step{method: rangeN, key: begin, end: end, n: 1}) {
				take(step{method: del, key: string(kv.Key)})
			}
		case n < 13:
			readPages(take)
		case n < 19:
			take(step{method: put, key: key})
		case n < 20:
			take(step{method: put, key: key, lease: clientv3.LeaseID(w.lease.Load())})
		case n < 22:
			take(step{method: del, key: key})
		case n < 23 && r.IntN(w.keys) < 4: // or a large store would soon be empty
			take(step{method: delRange, key: begin, end: end})
		default:
			w.Sleep(time.Duration(1+r.IntN(5)) * time.Millisecond)
		}
	}
}

// readPages reads all keys, a few at a time.
func readPages(take func(step) []*mvccpb.KeyValue) {
	const page = 6
	for from := "k"; ; {
		kvs := take(step{method: rangeN, key: from, end: "l", n: page})
		if len(kvs) < page {
			return
		}
		from = string(kvs[page-1].Key) + "\x00"
	}
}
