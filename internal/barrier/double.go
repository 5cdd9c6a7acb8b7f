package barrier

import (
	"context"
	"sync"
	"sync/atomic"

	"example.com/etcd/concurrency/internal/lock"
)

// Double is one participant's handle of a double barrier.
type Double struct {
	session *lock.Lineage
	prefix  string // of all keys
	n       int

	mu    sync.Mutex // guards round; never held across a call
	round *round     // in which this handle takes part; nil: none
}

// round is one use of a double barrier. Every participant has a ticket, which is a key whose create
// revision determines the order. The value of the key "ready" is the create revision of the last
// ticket in the round. A participant is inside if its ticket exists and is not newer. Two
// participants, for example:
//
//	NAME/waiters/1f   created at 5   inside
//	NAME/waiters/2a   created at 8   inside
//	NAME/waiters/3c   created at 9   waits for the next round
//	NAME/ready        8
//
// No other participant can get inside later, because create revisions only increase. When the barrier is
// empty, the n-th participant of the next round puts the key. The participants that leave delete it.
type round struct {
	leave     func(context.Context) error
	last      int64        // create revision of the last ticket; 0: the round has not begun
	deletions atomic.Int64 // calls that may have deleted the ticket
}

// NewDouble returns a handle of the double barrier for n participants. It sends no request.
func NewDouble(s *lock.Lineage, name string, n int) Double {
	return Double{session: s, prefix: name + "/", n: n}
}

// large reports whether it would be too expensive for every participant to read and watch all
// tickets. In a small barrier that saves round trips.
func (d *Double) large() bool { return d.n > 16 }

// join makes the handle take part in the round. It returns false if the handle takes part in another one.
func (d *Double) join(r *round) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.round != nil {
		return false
	}
	d.round = r
	return true
}

func (d *Double) quit(r *round) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.round == r {
		d.round = nil
	}
}
