package workload

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// Barriers are recorded like locks. A barrier is open while nobody owns it.

const barrierKey = "/held"

func (r *Run) barrier(i int) string { return fmt.Sprint(barriers, i) }

func (w *worker) anyBarrier() (b *concurrency.Barrier, name string) {
	name = w.barrier(w.rnd.IntN(w.Plan.Locks))
	return concurrency.NewBarrier(w.client, name+barrierKey), name
}

// holdBarrier closes a barrier for a while, with or without a session. The barrier may be closed although Hold has
// failed, so it is released in any case.
func (w *worker) holdBarrier(ctx context.Context) {
	b, name := w.anyBarrier()
	c := call{op: "Barrier.Hold", name: name, limit: w.patience()}
	hold := b.Hold
	if w.rnd.IntN(2) == 0 {
		c.op, hold = "Barrier.HoldWith", func(ctx context.Context) error { return b.HoldWith(ctx, bare(w.session)) }
	}
	began := w.Now()
	err := w.call(ctx, c, hold)
	if err == nil {
		w.checkClosed(c, Span{began, w.Now()})
	}
	w.checkLossError(call{op: c.op, name: name, lease: w.session.lease}, history.Call{Return: w.Now()}, err)
	_ = w.call(ctx, call{op: "keep", name: name}, func(ctx context.Context) error {
		Pause(ctx, w.holdTime())
		return nil
	})
	for c.op = "Barrier.Release"; w.callUntilOpen(ctx, c, b.Release) != nil && Pause(ctx, time.Second); {
		c.limit = w.patience()
	}
}

// checkClosed checks that a barrier was closed at some time of a call that has held it.
func (w *worker) checkClosed(c call, during Span) {
	if !w.Plan.exact() {
		w.Excused("barrier")
		return
	}
	w.expect("barrier", w.audit.occupied(c.name, during), "%s of %q has succeeded, and the barrier was never closed", c.op, c.name)
}

// awaitBarrier waits at a barrier.
func (w *worker) awaitBarrier(ctx context.Context) {
	b, name := w.anyBarrier()
	c := call{op: "Barrier.Wait", name: name, limit: w.patience()}
	if closed(w.calm) { // after the faults, no barrier stays closed for longer
		c.due = 3*w.Plan.LongestTTL() + watchPatience
	}
	_ = w.callUntilOpen(ctx, c, b.Wait)
}

// callUntilOpen makes a call that may succeed only if its barrier is open at some revision meanwhile.
func (w *worker) callUntilOpen(ctx context.Context, c call, f func(context.Context) error) error {
	from := w.audit.seen()
	err := w.call(ctx, c, f)
	if to, ok := w.Revision(); ok && err == nil {
		w.rec.Add(history.Record{Sighting: &history.Sighting{Who: w.who, Name: c.name, From: from, To: to, At: w.Now()}})
	}
	return err
}

// openBarriers releases all barriers, because a Hold without an answer may have closed one.
func (r *Run) openBarriers() {
	ctx, cancel := operatorContext()
	defer cancel()
	for i := range r.Plan.Locks {
		b := concurrency.NewBarrier(r.Operator, r.barrier(i)+barrierKey)
		if err := b.Release(ctx); err != nil {
			r.Violate("liveness", "Release of %q: %v", r.barrier(i), err)
		}
	}
}

// meeting is the name of the double barrier. It contains the number of participants.
func (r *Run) meeting() string { return meetings + "of-" + strconv.Itoa(r.Plan.Meeting) }

func participants(name string) int {
	n, _ := strconv.Atoi(strings.TrimPrefix(name, meetings+"of-"))
	return n
}

// meet takes part in rounds of the double barrier. There may be more participants than a round has.
func (w *worker) meet(ctx context.Context) {
	var s *session
	var d *concurrency.DoubleBarrier
	for Pause(ctx, between(w.rnd, 0, time.Second)) {
		if !w.reopen(ctx) {
			continue
		}
		if s != w.session {
			s, d = w.session, concurrency.NewDoubleBarrier(bare(w.session), w.meeting(), w.Plan.Meeting)
		}
		w.visit(ctx, s, d)
		if w.rnd.IntN(20) == 0 {
			w.closeSession()
		}
	}
	w.closeSession()
}

// visit takes part in one round.
func (w *worker) visit(ctx context.Context, s *session, d *concurrency.DoubleBarrier) {
	name := w.meeting()
	v := history.Visit{Who: w.who, Name: name, Lease: int64(s.lease), From: w.audit.seen()}
	if w.call(ctx, call{op: "Enter", name: name, lease: s.lease, limit: w.patience()}, d.Enter) != nil {
		return
	}
	in, ok := w.Revision()
	if w.rnd.IntN(4) == 0 {
		// Another handle of the session enters with the same key. Even if it gives up, the participant stays inside.
		again := concurrency.NewDoubleBarrier(bare(s), name, w.Plan.Meeting)
		c := call{op: "Enter", name: name, lease: s.lease, limit: between(w.rnd, time.Millisecond, w.Plan.ShortestTTL())}
		_ = w.call(ctx, c, again.Enter)
	}
	w.keep(ctx, s, name)
	for {
		err := w.call(ctx, call{op: "Leave", name: name, lease: s.lease, limit: w.patience()}, d.Leave)
		if err == nil {
			w.met.Add(1)
			v.Out, _ = w.Revision()
			break
		}
		if errors.Is(err, concurrency.ErrSessionExpired) || closed(s.Done()) || !Pause(ctx, time.Second) {
			break
		}
	}
	if v.In, v.At = in, w.Now(); ok {
		w.rec.Add(history.Record{Visit: &v})
	}
}

// participantsMeet waits for a whole round of the double barrier, and the end of the one before.
func (r *Run) participantsMeet(ctx context.Context) {
	for _, b := range r.Plan.Background {
		if b.Name != "barrier/meet" {
			continue
		}
		for met := r.met.Load() + 2*int64(r.Plan.Meeting); r.met.Load() < met; {
			if !Pause(ctx, 100*time.Millisecond) {
				r.Violate("liveness", "no round of %q within %v after the faults; in the queue: %s",
					r.meeting(), r.settling(), r.queue(r.meeting()))
				return
			}
		}
	}
}
