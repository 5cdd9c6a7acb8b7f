package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// worker does one thing after another.
type worker struct {
	*Node
	rnd     *rand.Rand
	kinds   []Kind
	index   int // among the workers of the node
	session *session
	service *service
	habit   *habit       // nil: none
	number  int          // of values that it has written
	failed  atomic.Bool  // a call of the current piece of work has failed
	stopped atomic.Int64 // when its work had last taken time to stop, see [worker.stop]
}

// work does random work until resting is closed or ctx ends.
func (w *worker) work(ctx context.Context) {
	for Pause(ctx, w.think()) && !closed(w.resting) {
		k := drawKind(w.rnd, w.kinds)
		if k.Session && !w.reopen(ctx) {
			Pause(ctx, between(w.rnd, 0, 5*time.Second))
			continue
		}
		w.failed.Store(false)
		k.do(w, ctx)
		switch n := w.rnd.IntN(20); {
		case n == 0:
			w.closeSession()
		case n == 1 || w.failed.Load() && n < 5:
			Pause(ctx, w.untilLeftoversShow())
		}
	}
	w.closeSession()
	w.closeService()
}

// untilLeftoversShow returns a pause that is longer than a session needs to clean up, so that the checks find the keys that
// it leaves behind. It is 0 after the faults.
func (w *worker) untilLeftoversShow() time.Duration {
	if closed(w.calm) || w.Plan.Dense || w.Plan.Busy {
		return 0
	}
	return between(w.rnd, 2*w.Plan.LongestTTL()+5*time.Second, 90*time.Second)
}

// think returns a pause: short in a burst, and long now and then.
func (w *worker) think() time.Duration {
	longest := w.Plan.Think
	switch w.rnd.IntN(10) {
	case 0:
		longest *= 10
	case 1, 2, 3:
		longest /= 20
	}
	return w.Plan.round(between(w.rnd, 0, longest))
}

// value returns a value that nobody else writes.
func (w *worker) value() string {
	w.number++
	return fmt.Sprintf("%s%d", w.valuePrefix(), w.number)
}

func (w *worker) valuePrefix() string { return fmt.Sprintf("%d.%d-", w.who.Client, w.index) }

// call is what is known of a call before it is made.
type call struct {
	op, name string
	lease    clientv3.LeaseID
	kind     string        // of the lock for which it asks, see history.Hold
	also     []string      // the further names of a MultiMutex
	turn     bool          // it is made for a [turn], so its Lock is not that of a Mutex
	through  *Node         // whose client it uses; nil: the worker's
	limit    time.Duration // of its context; 0: none; negative: the context has ended before the call
	due      time.Duration // the longest that this package may take; 0: any time
	adopts   bool          // it opens a session with WithLease
	life     time.Duration // of the session that it opens
}

// pendingCall is a call that has not returned.
type pendingCall struct {
	op, name string
	since    time.Duration
	due      time.Duration // when it has to return by itself; 0: never
}

// call makes a call, records it, and checks what is promised of it.
func (w *worker) call(ctx context.Context, c call, f func(context.Context) error) error {
	record := history.Call{Who: w.who, Op: c.op, Name: c.name, Lease: int64(c.lease), OwnKey: c.turn, Call: w.Now()}
	pending := &pendingCall{op: c.op, name: c.name, since: record.Call}
	if c.due > 0 && w.here() {
		pending.due = record.Call + c.due
	}
	if c.op != "NewSession" { // which takes longer in an outage, see [worker.checkOpening]
		record.Due = pending.due
	}
	if c.limit != 0 {
		limited, cancel := context.WithTimeout(ctx, c.limit)
		defer cancel()
		ctx = limited
	}
	ended, lost := w.endOf(ctx), w.lossOf(c)
	w.setPending(pending, true)
	err := f(ctx)
	w.setPending(pending, false)
	record.Return = w.Now()
	if record.Ended = ended(); record.Ended > 0 { // a call that runs work has to wait for it
		record.Ended = max(record.Ended, time.Duration(w.stopped.Load()))
	}
	if err != nil {
		w.failed.Store(true)
		record.Error, record.Given = err.Error(), injected(err)
	}
	w.rec.Add(history.Record{Call: &record})
	w.recordBeside(record, c.also)
	w.checkCall(c, record, lost(), err)
	return err
}

// recordBeside records that a call has used further queues. The records have the same times, by which checks match them.
func (w *worker) recordBeside(c history.Call, names []string) {
	for _, name := range names {
		w.rec.Add(history.Record{Call: &history.Call{
			Who: c.Who, Op: history.Beside, Name: name, Lease: c.Lease, Call: c.Call, Return: c.Return, Error: c.Error,
		}})
	}
}

// endOf observes a context. The returned function returns when the context ended, or 0 if it lives.
func (r *Run) endOf(ctx context.Context) (ended func() time.Duration) {
	var at time.Duration
	noted := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		at = r.Now()
		close(noted)
	})
	return func() time.Duration {
		switch {
		case !stop():
			<-noted
			return max(at, 1)
		case ctx.Err() != nil: // at this very instant, before the function above has run
			return r.Now()
		}
		return 0
	}
}

// lossOf is endOf for the session of a call. If the worker itself ends the session, that is no loss.
func (w *worker) lossOf(c call) (lost func() time.Duration) {
	s := w.session
	if s == nil || c.lease == 0 || c.lease != s.lease {
		return func() time.Duration { return 0 }
	}
	ended := w.endOf(s.Ctx())
	return func() time.Duration {
		at := ended()
		if closed(s.left) {
			return 0
		}
		return at
	}
}

// injected reports whether an error comes from a fault and has to be returned to the caller, not retried.
func injected(err error) bool {
	return err != nil && (strings.Contains(err.Error(), "made up: ") || slices.ContainsFunc([]error{
		rpctypes.ErrNoSpace, rpctypes.ErrPermissionDenied, rpctypes.ErrInvalidAuthToken,
	}, func(target error) bool { return errors.Is(err, target) }))
}

func (n *Node) setPending(c *pendingCall, pending bool) {
	n.pendingMu.Lock()
	defer n.pendingMu.Unlock()
	if pending {
		n.pending[c] = true
	} else {
		delete(n.pending, c)
	}
}

// patience returns the limit of a call that waits. It is often shorter than the wait. After the faults there is none.
func (w *worker) patience() time.Duration {
	ttl := w.Plan.ShortestTTL()
	switch {
	case w.habit != nil:
		return w.habit.limit
	case closed(w.calm):
		return 0
	case w.Plan.Patient:
		return between(w.rnd, 2*ttl, 20*ttl)
	case w.Plan.Hasty && w.rnd.IntN(4) != 0: // about one to three round trips
		return max(w.Plan.round(between(w.rnd, time.Millisecond, ttl)), time.Millisecond)
	case w.rnd.IntN(3) == 0:
		return max(w.Plan.round(between(w.rnd, time.Millisecond, ttl/2)), time.Millisecond)
	}
	return w.Plan.round(between(w.rnd, time.Second, 4*ttl))
}

// releaseLimit is patience for a release. Some contexts have ended before it.
func (w *worker) releaseLimit() time.Duration {
	if w.here() && !closed(w.calm) && w.oneIn(8) {
		return -1
	}
	return w.patience()
}

// oneIn draws whether to do something that is not part of the work itself. A worker with a habit rarely does.
func (w *worker) oneIn(n int) bool {
	if w.habit != nil && !w.habit.leisurely {
		n *= 32
	}
	return w.rnd.IntN(n) == 0
}

// brief is the longest hold after the faults.
const brief = 50 * time.Millisecond

// holdTime returns how long to hold a lock: mostly briefly, and sometimes long enough for a fault to end it.
func (w *worker) holdTime() time.Duration {
	if w.habit != nil {
		return w.habit.hold
	}
	if !closed(w.calm) && !w.Plan.Hasty && w.rnd.IntN(w.Plan.LongHolds) == 0 {
		return w.Plan.round(between(w.rnd, brief, 3*w.Plan.ShortestTTL()))
	}
	return w.Plan.round(between(w.rnd, 0, brief))
}
