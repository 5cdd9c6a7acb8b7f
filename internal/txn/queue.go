package txn

import (
	"cmp"
	"slices"
	"time"
)

const (
	// maxTurn is how long a transaction may keep others waiting for one step. Its commit may have been sent to a
	// member that has stopped responding.
	maxTurn = 500 * time.Millisecond
	// maxStreak is after how many commits even a long queue leaves a gap; see [queue.countCommit].
	maxStreak = 32
)

// A queue decides who may commit over one key or range. It begins with a conflict, so transactions that don't
// contend never wait. The caller of its methods holds Contention.mu.
type queue struct {
	key       string
	members   int          // whatever their standing
	heritages tally        // of their bids
	arrivals  int          // so far
	holders   []*contender // of a turn
	waiters   []*contender // by arrival
	window    *window
	withdrawn int // since the last commit that has succeeded; see [contender.withdraw]

	latest  snapshot      // that the last commit has left or found
	updated time.Time     // when latest was set
	took    time.Duration // by recent commits, on average
	streak  int           // commits since the last gap
}

// A tally counts names, and has no entry for those that count zero.
type tally map[string]int

func (t tally) add(name string, n int) {
	t[name] += n
	if t[name] == 0 {
		delete(t, name)
	}
}

// admit gives turns to waiters while there is room.
func (q *queue) admit() {
	for {
		c := q.successor()
		if c == nil || !q.hasRoomFor(c) {
			return
		}
		q.giveTurn(c, q.patience())
		close(c.called)
	}
}

// successor returns the waiter who goes next, or nil.
//
// That is the oldest one with ample time to run again and commit. In an overload the oldest of all is always about
// to expire, so strict order would give every turn to a commit whose response comes too late.
func (q *queue) successor() *contender {
	if len(q.waiters) == 0 {
		return nil
	}
	for _, c := range q.waiters {
		if c.left() > q.timeNeeded(c) {
			return c
		}
	}

	// Recent commits may have been unusually slow, and only another one can show that. So even a waiter
	// that seems too late gets a turn that nobody else has a use for.
	best := slices.MaxFunc(q.waiters, func(a, b *contender) int { return a.deadline.Compare(b.deadline) })
	if q.tooLate(best) && len(q.holders) > 0 {
		return nil
	}
	return best
}

func (q *queue) timeNeeded(c *contender) time.Duration {
	return c.bid.reading + c.bid.working + 2*q.took
}

// tooLate reports whether the response to a commit might come after the contender's deadline.
func (q *queue) tooLate(c *contender) bool { return c.left() <= q.took+q.took/8 }

// hasRoomFor reports whether c can have a turn beside the present holders.
func (q *queue) hasRoomFor(c *contender) bool {
	if len(q.holders) >= q.window.size+q.withdrawn {
		return false
	}
	return !slices.ContainsFunc(q.holders, func(holder *contender) bool { return q.excludes(holder, c) })
}

// excludes reports whether two contenders have to go one after the other.
func (q *queue) excludes(a, b *contender) bool {
	// A race would use up the attempts of a transaction that has only a few.
	if a.limited || b.limited {
		return true
	}

	// If each member can run on the result of the one before, it is ready at once, and the key is never idle.
	sameKeys := len(q.heritages) == 1 && a.bid.heritage != ""
	return sameKeys && q.isQuick(a) && q.isQuick(b)
}

// isQuick reports whether the time that the contender's function takes is negligible beside a commit.
func (q *queue) isQuick(c *contender) bool { return c.bid.working <= q.took/10 }

// latestFor returns the state that c should check its attempt against, instead of leaving that to its commit.
func (q *queue) latestFor(c *contender) snapshot {
	if q.updated.Before(c.bid.began) { // the attempt's own reads are as new
		return snapshot{}
	}

	// In a race of slow functions, the one that begins first wins. With this state, each newcomer would begin
	// before those that have lost, and they would starve.
	racing := q.members-len(q.waiters) > 1
	if racing && !q.isQuick(c) {
		return snapshot{}
	}
	return q.latest
}

// record notes the response to a commit.
func (q *queue) record(latest snapshot, sent time.Time) {
	q.latest = latest
	q.updated = time.Now()

	took := time.Since(sent)
	q.took = (3*cmp.Or(q.took, took) + took) / 4
	q.window.record(sent, len(q.holders))
}

// countCommit counts a commit that has succeeded, and now and then leaves a gap after it.
//
// Transactions that run on each other's results commit once in every round trip. A process that is any farther from
// the servers could never learn the value and commit in between. A short queue can afford more gaps than a long one.
func (q *queue) countCommit() {
	q.withdrawn = 0

	q.streak++
	if q.streak >= min(2*q.members, maxStreak) {
		q.streak = 0
		q.latest = snapshot{} // the next transaction has to ask the servers
	}
}

// patience is how long others wait for a function or a commit: enough to read once, but not for one that is slow.
func (q *queue) patience() time.Duration { return min(2*q.took, maxTurn) }

// timeToCommit is how long others wait for the commit of c.
func (q *queue) timeToCommit(c *contender) time.Duration {
	if c.limited {
		return maxTurn // a short pause of the servers must not start a race
	}
	return q.patience()
}

// giveTurn begins or extends the contender's turn, which then lasts for d at most.
func (q *queue) giveTurn(c *contender, d time.Duration) {
	q.remove(c)
	q.holders = append(q.holders, c)
	c.standing = hasTurn

	var expiry *time.Timer
	expiry = time.AfterFunc(d, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.expiry == expiry { // the turn was neither extended nor ended in the meantime
			q.remove(c)
			c.standing = overdue
			q.admit()
		}
	})
	c.expiry = expiry
}

// enqueue adds c to the waiters. One that has lost a turn keeps its position.
func (q *queue) enqueue(c *contender) {
	q.remove(c)
	q.waiters = slices.Insert(q.waiters, q.position(c), c)
	c.standing = waiting
	c.called = make(chan struct{})
}

// remove ends the contender's turn or wait. It stays a member.
func (q *queue) remove(c *contender) {
	switch c.standing {
	case waiting:
		i := q.position(c)
		q.waiters = slices.Delete(q.waiters, i, i+1)
	case hasTurn:
		i := slices.Index(q.holders, c)
		q.holders = slices.Delete(q.holders, i, i+1)
		c.expiry.Stop()
		c.expiry = nil
	}
	c.standing = needsTurn
}

// position returns the index that c has, or would have, among the waiters.
func (q *queue) position(c *contender) int {
	i, _ := slices.BinarySearchFunc(q.waiters, c, func(a, b *contender) int { return cmp.Compare(a.arrival, b.arrival) })
	return i
}
