package workload

import (
	"context"
	"time"
)

// Stage is a time in which a fleet has one size.
type Stage struct {
	Size   int // how many workers of all nodes take part
	Length time.Duration
}

// timeInFleet returns how much longer the fleet has room for the worker, 0 if it has none now.
func (w *worker) timeInFleet() time.Duration {
	rank, now := w.index*len(w.Nodes)+w.who.Client, w.Now()
	var end time.Duration
	for _, s := range w.Plan.Fleet {
		if end+s.Length > now && rank >= s.Size {
			return max(end-now, 0)
		}
		end += s.Length
	}
	return max(end-now, 0)
}

// enlist waits until the fleet has room for the worker, and opens its session. It gives up at the end of the faults.
func (w *worker) enlist(ctx context.Context) bool {
	for !closed(w.calm) && ctx.Err() == nil {
		if w.timeInFleet() > 0 {
			return w.reopen(ctx)
		}
		w.closeSession()
		Pause(ctx, between(w.rnd, time.Second, 4*time.Second))
	}
	return false
}

// fleetHabit returns the habit for one turn. Most calls are patient, so that the queue gets long. The others leave from
// its middle, which an observer of a large election does not hear of.
func (w *worker) fleetHabit() *habit {
	w.habit = nil
	h := &habit{hold: w.holdTime() + w.think()/4, limit: w.timeInFleet() + between(w.rnd, time.Second, 5*time.Second), once: true}
	if w.rnd.IntN(8) == 0 {
		h.limit = between(w.rnd, time.Second, 30*time.Second)
	}
	return h
}

// candidate campaigns as one of a fleet. Some candidates observe meanwhile, with the handle that campaigns.
func (w *worker) candidate(ctx context.Context) {
	if !w.enlist(ctx) {
		return
	}
	s, name := w.session, w.anyElection()
	e := s.NewElection(name)
	if w.rnd.IntN(6) == 0 {
		defer w.observeBeside(ctx, name, e)()
	}
	if w.habit = w.fleetHabit(); !w.elect(ctx, name, e) {
		return
	}
	switch n := w.rnd.IntN(16); {
	case n == 0 && !closed(w.calm): // it dies, and leads until its lease expires
		w.session = nil
		s.leave()
		s.Orphan()
		return
	case n < 6:
		w.proclaim(ctx, name, e)
	}
	w.resign(ctx, name, e)
}

// waiter waits for a lock as one of a fleet, with two keys of one session some way apart. A restore may bring the first
// one back as a leftover, which only the call that waits with the second one can find.
func (w *worker) waiter(ctx context.Context) {
	if !w.enlist(ctx) {
		return
	}
	kinds := []func(*worker, context.Context){(*worker).readShared, (*worker).permit, (*worker).write, (*worker).several}
	turns := make(chan func(*worker), 2)
	turns <- func(first *worker) { pick(first.rnd, kinds[:2])(first, ctx) }
	turns <- func(second *worker) {
		if Pause(ctx, between(second.rnd, 0, 2*w.Plan.ShortestTTL())) && !closed(w.calm) {
			pick(second.rnd, kinds)(second, ctx)
		}
	}
	w.concurrently(cap(turns), func(sibling *worker) {
		sibling.habit = sibling.fleetHabit()
		(<-turns)(sibling)
	})
}
