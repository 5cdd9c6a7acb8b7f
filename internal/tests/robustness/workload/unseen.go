package workload

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// This file waits with sessions that may get a new lease in an outage. All other work asks for the end of its session at
// once, which rules that out.

// What the report counts among the faults.
const (
	Replaced     = "a waiting session gets a new lease"
	HeldReplaced = "a waiter holds with a new lease"
)

// An unseen is a session that the worker follows only by its hooks, until it calls [unseen.reveal].
type unseen struct {
	*concurrency.Session
	margin, began time.Duration

	mu       sync.Mutex       // guards the fields below
	leases   []leased         // in the order of the hook Opened
	gaveUp   bool             // the opening of a lease has failed for another reason than an outage
	pinned   clientv3.LeaseID // the lease that the session has to keep, or 0
	revealed *session
}

// leased is one lease of an [unseen].
type leased struct {
	id      clientv3.LeaseID
	opening Span          // includes its grant
	ended   time.Duration // 0: not yet
}

// waitUnseen opens a session, and waits with it for a lock, for a leadership, or for both at a time.
func (w *worker) waitUnseen(ctx context.Context) {
	w.closeSession() // the limit on renewals assumes one session for each worker
	u := w.openUnseen(ctx)
	if u == nil {
		return
	}
	if w.rnd.IntN(3) == 0 {
		w.pinEarly(ctx, u)
	}

	lockWaits := []func(*worker, context.Context, *unseen){(*worker).lockUnseen, (*worker).lockerUnseen}
	kinds := []func(*worker, context.Context, *unseen){pick(w.rnd, lockWaits), (*worker).campaignUnseen}
	waits := make(chan func(*worker, context.Context, *unseen), len(kinds))
	for _, i := range w.rnd.Perm(len(kinds))[:1+w.rnd.IntN(len(kinds))] {
		waits <- kinds[i]
	}
	w.concurrently(len(waits), func(sibling *worker) { (<-waits)(sibling, ctx, u) })

	w.close(u.reveal(w))
	w.expect("replaced", undisclosedLease(u.Session) == u.pinned,
		"a session got a new lease in place of %x, which it had shown or held with", int64(u.pinned))
}

// openUnseen returns nil if NewSession fails.
func (w *worker) openUnseen(ctx context.Context) *unseen {
	ttl := time.Duration(pick(w.rnd, w.Plan.TTLs)) * time.Second
	u := &unseen{began: w.Now()}
	if w.Plan.Margins {
		u.margin = margin(ttl)
	}

	opts := []concurrency.SessionOption{
		concurrency.WithTTL(int(ttl / time.Second)), concurrency.WithSafetyMargin(u.margin),
		concurrency.WithTrace(w.newTrace()), concurrency.WithTrace(u.trace(w)),
	}
	if w.call(context.WithoutCancel(ctx), call{op: "NewSession", due: attemptTime(ttl), life: ttl - u.margin}, func(context.Context) (err error) {
		u.Session, err = concurrency.NewSession(w.client, opts...)
		return err
	}) != nil {
		return nil
	}
	return u
}

// trace returns the hooks that follow the leases of the session.
func (u *unseen) trace(w *worker) *concurrency.Trace {
	locked := func(hook func(concurrency.SessionEvent)) func(concurrency.SessionEvent) {
		return func(e concurrency.SessionEvent) {
			u.mu.Lock()
			defer u.mu.Unlock()
			hook(e)
		}
	}
	return &concurrency.Trace{
		Opened: locked(func(e concurrency.SessionEvent) {
			opening := Span{u.began, w.Now()}
			if n := len(u.leases); n > 0 {
				opening.From = u.leases[n-1].opening.To
				w.checkReplaced(u.leases[n-1])
			}
			u.leases = append(u.leases, leased{id: e.Lease, opening: opening})
		}),
		Ended: locked(func(e concurrency.SessionEvent) {
			if i := u.index(e.Lease); i >= 0 {
				u.leases[i].ended = w.Now()
			}
		}),
		OpenFailed: locked(func(e concurrency.SessionEvent) { u.gaveUp = u.gaveUp || !isOutage(e.Err) }),
		Acquired:   func(e concurrency.LineEvent) { u.pin(e.Lease) },
	}
}

// index returns the place of a lease in u.leases, or -1. The caller has mu.
func (u *unseen) index(id clientv3.LeaseID) int {
	return slices.IndexFunc(u.leases, func(l leased) bool { return l.id == id })
}

// checkReplaced checks that a lease is gone when its successor is opened.
func (w *worker) checkReplaced(former leased) {
	now := w.Now()
	w.note(Replaced)
	w.checkRevoked("its replacement", former.id, func() bool { return w.grantedOnce(former.opening, now) && !w.mayBeRefused() })
}

// pinEarly does one of the things after which the session has to keep its lease.
func (w *worker) pinEarly(ctx context.Context, u *unseen) {
	if w.rnd.IntN(2) == 0 {
		asks := []func(){func() { u.Ctx() }, func() { u.Done() }, func() { u.Deadline() }, func() { _ = u.Health() }}
		if !w.Plan.Undisclosed {
			asks = append(asks, func() { u.Lease() })
		}
		pick(w.rnd, asks)()
		u.pin(undisclosedLease(u.Session))
		return
	}

	c := call{op: "Do", name: fmt.Sprint(free, "unseen-", w.who.Client), lease: undisclosedLease(u.Session), limit: w.patience()}
	err := w.call(ctx, c, func(ctx context.Context) error {
		return concurrency.NewMutex(u.Session, c.name).Do(ctx, func(context.Context) error { return nil })
	})
	if errors.Is(err, concurrency.ErrSessionExpired) { // the program would now look whether the session has ended
		u.Done()
		u.pin(c.lease)
	}
}

// pin notes that the session has to keep a lease, and reports whether it was free to change it so far.
func (u *unseen) pin(lease clientv3.LeaseID) (first bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if first = u.pinned == 0; first {
		u.pinned = lease
	}
	return first
}

// reveal asks for the end of the session and for its lease, and returns it as other work has it.
func (u *unseen) reveal(w *worker) *session {
	u.Done()
	lease := w.leaseOf(u.Session)
	u.pin(lease)

	u.mu.Lock()
	defer u.mu.Unlock()
	if u.revealed == nil {
		opening := Span{u.began, w.Now()}
		if i := u.index(lease); i >= 0 { // else its hook is late
			opening = u.leases[i].opening
		}
		u.revealed = &session{
			Session: wrapped{u.Session}, lease: lease, since: opening.To, opening: opening.Length(),
			ttl: u.TTL(), life: u.TTL() - u.margin, left: make(chan struct{}), traced: true,
		}
	}
	return u.revealed
}

func (w *worker) lockUnseen(ctx context.Context, u *unseen) {
	name := w.anyLock()
	m := concurrency.NewMutex(u.Session, name)
	if w.acquireUnseen(ctx, u, call{op: "Lock", name: name}, m.Lock, m) {
		_ = w.release(ctx, call{op: "Unlock", name: name, lease: w.session.lease}, m.Unlock)
	}
}

// lockerUnseen lets a few goroutines wait with a Locker.
func (w *worker) lockerUnseen(ctx context.Context, u *unseen) {
	name := w.anyLock()
	l := concurrency.NewLocker(u.Session, name)
	w.concurrently(1+w.rnd.IntN(3), func(sibling *worker) {
		if !sibling.awaitUnseen(context.Background(), u, call{op: "Locker.Lock", name: name}, sibling.unlessPanic(name, l.Lock)) {
			return
		}
		s := sibling.session
		end := sibling.exclude(s, name)
		sibling.holdLocker(ctx, s, name)
		end()
		_ = sibling.callLocker("Locker.Unlock", name, s, l.Unlock)
	})
}

func (w *worker) campaignUnseen(ctx context.Context, u *unseen) {
	name := w.anyElection()
	e := concurrency.NewElection(u.Session, name)
	if w.acquireUnseen(ctx, u, call{op: "Campaign", name: name}, w.with(name, e, e.Campaign), e) {
		_ = w.release(ctx, call{op: "Resign", name: name, lease: w.session.lease}, e.Resign)
	}
}

// fenced is a handle that tells its token.
type fenced interface {
	handle
	Rev() int64
}

// awaitUnseen makes a call that waits. If that succeeds, it gives the worker the session, and returns true.
func (w *worker) awaitUnseen(ctx context.Context, u *unseen, c call, acquire func(context.Context) error) bool {
	first, began := undisclosedLease(u.Session), w.Now()
	err := w.call(ctx, c, acquire)
	u.recordUses(w, c.name, began, err)
	if expiredDuring(err) {
		w.checkNotReplaced(u, c)
	}
	if err != nil {
		return false
	}

	w.session = u.reveal(w)
	if w.session.lease != first {
		w.note(HeldReplaced)
	}
	return true
}

// acquireUnseen is [worker.awaitUnseen] with a handle, by which it then holds for a while.
func (w *worker) acquireUnseen(ctx context.Context, u *unseen, c call, acquire func(context.Context) error, by fenced) bool {
	began := w.Now()
	c.limit = w.patience()
	if !w.awaitUnseen(ctx, u, c, acquire) {
		return false
	}

	o := w.owning(w.session, c.name, by.Rev(), by)
	w.checkAlive(c, o)
	w.recordGrant(o, began)
	if w.Plan.Patient && w.oneIn(4) { // for so long that only the TTL ends the wait of the others after an outage
		w.habit = &habit{hold: 6 * w.Plan.LongestTTL(), limit: w.patience(), leisurely: true}
	}
	w.hold(ctx, o)
	return true
}

// recordUses records for how long a call that has just returned has used each lease, for the check of stray keys. The
// record of the call itself has no lease.
func (u *unseen) recordUses(w *worker, name string, began time.Duration, err error) {
	last := history.Call{Who: w.who, Op: history.Beside, Name: name, Lease: int64(undisclosedLease(u.Session)), Call: began, Return: w.Now()}
	if err != nil {
		last.Error = err.Error()
	}
	w.rec.Add(history.Record{Call: &last})

	u.mu.Lock()
	defer u.mu.Unlock()
	for _, l := range u.leases {
		if int64(l.id) != last.Lease && l.ended > began {
			former := last
			former.Lease, former.Return, former.Error = int64(l.id), l.ended, concurrency.ErrSessionExpired.Error()
			w.rec.Add(history.Record{Call: &former})
		}
	}
}

// checkNotReplaced checks a call that has returned ErrSessionExpired: it must not have been entitled to a new lease.
func (w *worker) checkNotReplaced(u *unseen, c call) {
	deadline := errors.Is(context.Cause(u.Ctx()), concurrency.ErrDeadline)
	if entitled := u.pin(undisclosedLease(u.Session)) && deadline; !entitled {
		return
	}

	returned, evicted := w.Now(), w.mayHaveLostKeys(int64(u.reveal(w).lease))
	w.atTheEnd(func() {
		u.mu.Lock()
		defer u.mu.Unlock()
		judged := !u.gaveUp && !evicted
		w.judgedIf("replaced", judged)
		if judged {
			w.violateAt("replaced", returned, "%s of %q failed after its deadline, although nobody had seen the session", c.op, c.name)
		}
	})
}

// checkAlive checks that a call which has just succeeded has a key on the lease that its session shows.
func (w *worker) checkAlive(c call, o ownership) {
	left := time.Until(o.deadline())
	if w.mayHaveLostKeys(o.Lease) || left.Abs() <= instant {
		w.Excused("handle")
		return
	}

	token := w.audit.tokenOf(fmt.Sprintf("%s/%x", o.Name, o.Lease))
	w.expect("handle", left > 0 && token != 0 && token == o.Token,
		"%s of %q has succeeded with token %d, and the lease %x has token %d and %v left", c.op, c.name, o.Token, o.Lease, token, left)
}
