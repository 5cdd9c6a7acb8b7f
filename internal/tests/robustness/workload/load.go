package workload

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"
)

// Demand is a sustained stream of calls to the Locks of a node. Each has a deadline: by MaxWait or by its context.
type Demand struct {
	Node     int
	Name     string        // of the lock, below the prefix of all queues; "": a new one for each call
	Kinds    []string      // from which each call draws; see history.Hold
	Interval time.Duration // between two calls on average, however many wait; 0: each call follows the one before
	Hold     time.Duration
	Wait     time.Duration // until the deadline
	Metadata bool          // each call has gRPC metadata of its own
}

// Permits returns how many may hold the lock as a semaphore.
func (d Demand) Permits() int { return permits(d.Name) }

// Turns returns how many calls of each [Demand] of the plan have got their lock so far.
func (r *Run) Turns() (turns []int) {
	for i := range r.turns {
		turns = append(turns, int(r.turns[i].Load()))
	}
	return turns
}

// meetDemands makes the calls of all demands of the node, with one Locks, until the faults are over.
func (w *worker) meetDemands(ctx context.Context) {
	if len(w.Plan.Demands) == 0 {
		return
	}
	w.openService()
	var demands sync.WaitGroup
	for i, d := range w.Plan.Demands {
		if w.Nodes[d.Node] == w.Node {
			demands.Go(func() { w.meetDemand(ctx, i) })
		}
	}
	demands.Wait()
	w.closeService()
	<-w.resting
}

func (w *worker) meetDemand(ctx context.Context, index int) {
	d, rnd := w.Plan.Demands[index], w.rand("demand", index)
	var calls sync.WaitGroup
	defer calls.Wait()
	for number := 0; Pause(ctx, between(rnd, 0, 2*d.Interval+time.Millisecond)) && !closed(w.calm); number++ {
		caller := &worker{Node: w.Node, rnd: rand.New(rand.NewPCG(rnd.Uint64(), 0)), habit: &habit{hold: d.Hold}}
		calls.Go(func() {
			if caller.ask(ctx, w.service, d, fmt.Sprint(index, "-", number)) {
				w.turns[index].Add(1)
			}
		})
		if d.Interval == 0 {
			calls.Wait()
		}
	}
}

// ask makes one call of a demand, and reports whether it got the lock.
func (w *worker) ask(ctx context.Context, s *service, d Demand, id string) bool {
	r := newRequest(queues+cmp.Or(d.Name, "order-"+id), pick(w.rnd, d.Kinds), w.Now())
	if w.rnd.IntN(2) == 0 {
		r = r.waiting(d.Wait)
	} else {
		w.habit.limit = d.Wait
	}
	if d.Metadata {
		ctx = metadata.AppendToOutgoingContext(ctx, "request-id", id)
	}
	return w.useService(ctx, s, r, false)
}
