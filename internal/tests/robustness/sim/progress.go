package sim

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// sustain makes a world in which each node has one Locks, and demands that last. Its only faults come between the
// measurements of [checkProgress].
func (p *Plan) sustain(rnd *rand.Rand, ttl int) {
	p.removeFaults()
	p.Workers, p.Requests, p.Busy, p.Margins = 1, 8, true, false
	p.Think = time.Millisecond
	p.TTLs, p.Trips = []int{ttl}, []tripKind{{name: "near", max: 1}}
	p.Actions = []workload.Action{{Name: "interrupt the load", Disturbs: true, Do: checkProgress}}
	p.Inaction, p.Repeats = time.Millisecond, pick(rnd, []float64{0, 0, 0.02})
}

// popularNames are the locks of a world with more callers than turns, and the kinds for which even and odd nodes ask.
var popularNames = []struct {
	name  string
	kinds [2][]string
}{
	{"exclusive-0", [2][]string{{""}, {""}}},
	{"permits-0", [2][]string{{"p"}, {"p"}}},
	{"readers-0", [2][]string{{"r"}, {""}}},
	{"writers-0", [2][]string{{""}, {"r"}}},
	{"mixed-0", [2][]string{{"", "r", "r"}, {"", "r"}}},
}

// overask makes a world in which busy nodes ask for a lock three times as often as it can be had. Two nodes have
// one caller each, so the queue is never short.
func (p *Plan) overask(rnd *rand.Rand, _ workFunc) {
	p.sustain(rnd, 3+rnd.IntN(8))
	p.Clients = 3 + rnd.IntN(3)
	hold, lock := p.ShortestTTL()/10, pick(rnd, popularNames)
	p.Length = min(p.Length, 300*hold)
	for node := range p.Clients {
		d := workload.Demand{
			Node: node, Name: lock.name, Kinds: lock.kinds[node%2], Hold: hold, Wait: 20 * hold, Metadata: rnd.IntN(3) == 0,
		}
		if node == 0 || node > 2 {
			d.Interval = hold / time.Duration(3*holders(d))
		}
		p.Demands = append(p.Demands, d)
	}
}

// holders returns how many calls of a demand can count on holding at the same time.
func holders(d workload.Demand) int {
	if d.Kinds[0] == "p" {
		return d.Permits()
	}
	return 1
}

// rush makes a world with a new name for each call, and a server that can do a quarter more than they need. So it never
// recovers from a pause if a call that fails costs more than one that succeeds.
func (p *Plan) rush(rnd *rand.Rand, _ workFunc) {
	p.sustain(rnd, 10)
	p.Clients, p.Capacity, p.Length = 1, 100, min(p.Length, 90*time.Second)
	p.Demands = []workload.Demand{{Kinds: []string{""}, Interval: time.Second / 40, Wait: time.Second}}
}

// interruptions are what happens to a sustained load. Each returns when it is over.
var interruptions = []struct {
	name string
	do   func(w *world, ctx context.Context, rnd *rand.Rand)
}{
	{"a pause of all", func(w *world, ctx context.Context, rnd *rand.Rand) { w.stall(ctx, rnd, w.run.Nodes) }},
	{"a pause of one", func(w *world, ctx context.Context, rnd *rand.Rand) {
		w.stall(ctx, rnd, []*workload.Node{pick(rnd, w.run.Nodes)})
	}},
	{"a restart", func(w *world, ctx context.Context, rnd *rand.Rand) { restart(w.run, ctx, rnd) }},
	{"a slow server", func(w *world, ctx context.Context, _ *rand.Rand) {
		defer w.Server().SetCapacity(w.plan.Capacity)
		w.Server().SetCapacity(2)
		workload.Pause(ctx, w.plan.ShortestTTL()/2)
	}},
}

// stall holds all messages of the nodes, sometimes for longer than their sessions live.
func (w *world) stall(ctx context.Context, rnd *rand.Rand, nodes []*workload.Node) {
	length := min(between(rnd, w.plan.ShortestTTL()/4, 3*w.plan.ShortestTTL()/2), virtual.Longest)
	for _, n := range nodes {
		w.networks[n.Name].Stall(length)
	}
	workload.Pause(ctx, length)
}

// checkProgress counts the turns of all demands for a while, interrupts them, and lets them recover. The first count is
// that of a load without faults, and each further one shows that the throughput has returned.
func checkProgress(r *workload.Run, ctx context.Context, rnd *rand.Rand) string {
	w := r.Host.(*world)
	wait := w.plan.Demands[0].Wait
	// Within that time, lost sessions have expired, and the callers who saw the fault have gone.
	if !workload.Pause(ctx, w.recovery+wait) {
		return ""
	}
	before, window := r.Turns(), 3*wait
	if !workload.Pause(ctx, window) {
		return ""
	}
	turns := r.Turns()
	for i := range turns {
		turns[i] -= before[i]
	}
	w.T().Logf("turns %v after %s", turns, w.interruption)
	if complaint := judgeTurns(w.plan.Demands, turns, window); complaint != "" {
		r.Violate("progress", "%s in %v, after %s; the turns were %v of %+v",
			complaint, window, cmp.Or(w.interruption, "the start"), turns, w.plan.Demands)
	}
	i, from := pick(rnd, interruptions), r.Now()
	w.interruption, w.recovery = i.name, w.plan.ShortestTTL()+5*time.Second
	for _, n := range r.Nodes {
		n.DisturbAll(workload.Span{From: from, To: from + 2*w.plan.ShortestTTL() + w.recovery})
	}
	i.do(w, ctx, rnd)
	return i.name
}

// judgeTurns returns what is wrong with the turns that the demands for one lock have got in a window, or "". Together they
// must use half of the lock's time, and each must get half of an equal share. Nearly all new names must be locked.
func judgeTurns(demands []workload.Demand, turns []int, window time.Duration) string {
	total := 0
	for i, d := range demands {
		var least int
		if d.Name == "" {
			least = int(window/d.Interval) * 3 / 4
		} else {
			least = int(window/d.Hold) / (2 * len(demands))
		}
		if total += turns[i]; turns[i] < least {
			return fmt.Sprintf("client %d got %d turns instead of at least %d", d.Node, turns[i], least)
		}
	}
	if d := demands[0]; d.Name != "" {
		if least := int(window/d.Hold) * holders(d) / 2; total < least {
			return fmt.Sprintf("all clients got %d turns instead of at least %d", total, least)
		}
	}
	return ""
}
