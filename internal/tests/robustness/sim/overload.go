package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// strain makes a world of busy clients in which the only fault is an overloaded server.
func (p *Plan) strain(rnd *rand.Rand, kinds workFunc) {
	p.removeFaults()
	p.Kinds = kinds(everything)
	p.Actions = []workload.Action{{Name: "overload the server", Disturbs: true, Do: overload}}
	p.Workers, p.Busy, p.LongHolds = 4+rnd.IntN(8), true, 500
	p.Trips = []tripKind{{name: "none"}}
	p.Length = min(p.Length, 3*time.Minute)
}

// measureLoad updates w.normalLoad, and reports whether ctx still lives. The load rises and falls by
// more than a factor of two as workers wait behind long holds, so an average says too little about
// the next seconds. The normal load is that of the busiest period so far.
func (w *world) measureLoad(ctx context.Context) bool {
	const periods, seconds = 10, 2
	for range periods {
		before := w.trace.requests.Load()
		if !workload.Pause(ctx, seconds*time.Second) {
			return false
		}
		w.normalLoad = max(w.normalLoad, int(w.trace.requests.Load()-before)/seconds+1)
	}
	return true
}

// overload measures the normal load and limits the server to a fraction of it for a while. Then the
// server can handle half as much again as the normal load, and its backlog has to drain.
//
// If the clients send no more than they normally do, that takes less than twice as long as the
// overload. Clients that react to slow responses with more requests keep the server behind.
func overload(r *workload.Run, ctx context.Context, rnd *rand.Rand) string {
	w := r.Host.(*world)
	if !w.measureLoad(ctx) {
		return ""
	}
	normal := w.normalLoad
	length := between(rnd, 10*time.Second, 40*time.Second)
	for _, n := range r.Nodes {
		n.DisturbAll(workload.Span{From: r.Now(), To: r.Now() + 3*length + time.Second})
	}
	server := w.Server()
	defer server.SetCapacity(0)
	server.SetCapacity(max(normal/pick(rnd, []int{2, 5, 20}), 1))
	time.Sleep(length)

	backlog, ended := server.Backlog(), r.Now()
	server.SetCapacity(normal * 3 / 2)
	r.Judged("overload")
	for server.Backlog() > 0 {
		if r.Now()-ended > 2*length {
			r.Violate("overload", "%d requests were queued after an overload of %v, and %d after twice that time; the normal load is %d/s",
				backlog, length, server.Backlog(), normal)
			break
		}
		time.Sleep(10 * time.Millisecond)
	}
	return fmt.Sprintf("a backlog of %d for %v", backlog, r.Now()-ended)
}
