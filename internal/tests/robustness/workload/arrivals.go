package workload

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// overloadFailures is how many calls for a name have to fail before Locks lets readers and writers overtake each other.
const overloadFailures = 8

// arrivals checks that a Locks, or the LocalMutexes of a session, serve goroutines in the order in which they asked. The zero
// value is ready to use.
type arrivals struct {
	mu       sync.Mutex            // guards the fields below, and those of each arrival
	waiting  map[string][]*arrival // by name
	unserved map[string]int        // by name, the calls that wait or have failed

	unshared atomic.Bool // some calls may not share, so those of one kind may overtake each other too
}

// An arrival is a call that asks for a lock.
type arrival struct {
	name, kind string // see history.Hold
	at         time.Duration
	maxWait    time.Duration // negative if there is no limit

	followed  bool // a later call that it excludes has waited with it
	overtaken bool // such a call was served first
	excused   bool // likewise, but in what may have been an overload, or either of them was a try
}

// precedes reports whether a has to be served before b. Goroutines that ask in the same instant have no order, and
// neither have those that can hold the lock together.
func (a *arrival) precedes(b *arrival) bool {
	together := a.kind != "" && a.kind == b.kind
	return !together && a.at+instant < b.at
}

// arrive adds a call. [arrivals.leave] must follow.
func (q *arrivals) arrive(name, kind string, now, maxWait time.Duration) *arrival {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.waiting == nil {
		q.waiting, q.unserved = map[string][]*arrival{}, map[string]int{}
	}

	a := &arrival{name: name, kind: kind, at: now, maxWait: maxWait}
	for _, earlier := range q.waiting[name] {
		earlier.followed = earlier.followed || earlier.precedes(a)
	}
	q.waiting[name] = append(q.waiting[name], a)
	q.unserved[name]++
	return a
}

func (q *arrivals) leave(a *arrival) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting[a.name] = slices.DeleteFunc(q.waiting[a.name], func(other *arrival) bool { return other == a })
}

// serve records that a call has got the lock, and returns what has happened to it so far.
func (q *arrivals) serve(a *arrival) arrival {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.unserved[a.name]--
	for _, earlier := range q.waiting[a.name] {
		switch {
		case !earlier.precedes(a):
		case (earlier.kind != a.kind || q.unshared.Load()) && q.unserved[a.name] >= overloadFailures:
			earlier.excused = true
		case q.unshared.Load() && (earlier.maxWait == 0 || a.maxWait == 0): // a try leaves the local queue, to ask etcd
			earlier.excused = true
		default:
			earlier.overtaken = true
		}
	}
	return *a
}

// checkTurn checks a call that has got the lock. One that fails is not judged, because it gives up its turn some time
// before it returns.
func (w *worker) checkTurn(a arrival) {
	switch {
	case !a.followed:
	case !w.Plan.exact(), a.excused && !a.overtaken:
		w.Excused("turn")
	default:
		w.expect("turn", !a.overtaken, "a goroutine that asked for %q as kind %q at %v was served after a later one", a.name, a.kind, a.at)
	}
}
