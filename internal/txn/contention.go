package txn

import (
	"context"
	"slices"
	"sync"
	"time"

	"example.com/etcd/concurrency/internal/weakmap"
)

// Contention makes the transactions of one client that contend for a key commit one after the other. If they
// committed together, all but one would conflict, and each would cost the servers an entry in their log. No
// correctness depends on it: a transaction whose turn does not come in time commits anyway.
type Contention struct {
	mu     sync.Mutex // guards the queues; never held while waiting
	queues weakmap.Map[string, commitQueue]
}

// commitQueue orders the commits over one key or range. It exists while a transaction is running that has
// conflicted over it. So transactions that don't contend never wait.
type commitQueue struct {
	owner   *contender  // whose turn it is; nil: none's
	expiry  *time.Timer // of the turn
	waiting []*contender

	latest  snapshot      // that the last commit has left
	updated time.Time     // when latest was set
	took    time.Duration // by the last commit
}

// contender is a transaction. It is in one queue at most, so transactions never wait for each other in a
// cycle.
type contender struct {
	*Contention

	queue *commitQueue  // nil: none; only the transaction itself uses this field
	turn  chan struct{} // closed when its turn comes
}

// maxTurn is how long a transaction may keep others waiting. Its commit may have been sent to a member that
// has stopped responding.
const maxTurn = 500 * time.Millisecond

// acquire waits until the transaction may commit over the intervals, or ctx ends. It returns the state that
// another transaction has left since the attempt began, if there is any.
func (c *contender) acquire(ctx context.Context, ivs []Interval, began time.Time) (latest snapshot) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var q *commitQueue
	for i := 0; q == nil && i < len(ivs); i++ {
		q = c.queues.Load(ivs[i].begin)
	}
	if q != c.queue {
		c.passTurn()
		c.queue = q
	}
	switch {
	case q == nil:
		return snapshot{}
	case q.owner == nil || q.owner == c:
		q.give(c, maxTurn)
	default:
		q.wait(ctx, c)
	}
	if q.updated.Before(began) { // the attempt's own reads are as new
		return snapshot{}
	}
	return q.latest
}

// committed notes what a commit has left, and passes the turn on.
func (c *contender) committed(latest snapshot, took time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.queue.owner == c {
		c.queue.update(latest, took)
		c.queue.next()
	}
}

// conflicted notes the response to a commit that has conflicted over the intervals. It keeps the turn for the
// next attempt.
func (c *contender) conflicted(ivs []Interval, latest snapshot, took time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.queue == nil && len(ivs) > 0 {
		c.queue = c.queues.Get(ivs[0].begin, func() *commitQueue { return &commitQueue{} })
	}
	if q := c.queue; q != nil && (q.owner == nil || q.owner == c) {
		q.update(latest, took)
		q.give(c, q.rerun())
	}
}

// keepTurn keeps the turn for the next attempt, which follows at once.
func (c *contender) keepTurn() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.queue.owner == c {
		c.queue.give(c, c.queue.rerun())
	}
}

// release passes the turn on, if it is the transaction's.
func (c *contender) release() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.passTurn()
}

func (c *contender) passTurn() {
	if c.queue != nil && c.queue.owner == c {
		c.queue.next()
	}
}

// rerun is how long a transaction may keep its turn while its function runs again: enough to read once, but
// not for a function that is slow. The others would otherwise commit in between, and make it conflict again.
func (q *commitQueue) rerun() time.Duration { return min(2*q.took, maxTurn) }

func (q *commitQueue) update(latest snapshot, took time.Duration) {
	q.latest, q.updated, q.took = latest, time.Now(), took
}

// give makes it the contender's turn, for d at most.
func (q *commitQueue) give(c *contender, d time.Duration) {
	if q.expiry != nil {
		q.expiry.Stop()
	}
	q.owner = c
	var expiry *time.Timer
	expiry = time.AfterFunc(d, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if q.expiry == expiry { // the turn was neither extended nor passed on in the meantime
			q.next()
		}
	})
	q.expiry = expiry
}

// next ends the turn. The next one is that of the transaction that has waited longest.
func (q *commitQueue) next() {
	q.expiry.Stop()
	q.owner, q.expiry = nil, nil
	if len(q.waiting) > 0 {
		c := q.waiting[0]
		q.waiting = q.waiting[1:]
		q.give(c, maxTurn)
		close(c.turn)
	}
}

// wait returns when it is the contender's turn, or when ctx has ended. It unlocks the mutex while it waits.
func (q *commitQueue) wait(ctx context.Context, c *contender) {
	c.turn = make(chan struct{})
	q.waiting = append(q.waiting, c)
	c.mu.Unlock()
	select {
	case <-c.turn:
	case <-ctx.Done():
	}
	c.mu.Lock()
	q.waiting = slices.DeleteFunc(q.waiting, func(other *contender) bool { return other == c })
}
