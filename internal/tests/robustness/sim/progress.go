package sim

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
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

// overask makes a world in which busy nodes ask for a lock three times as often as it can be had.
func (p *Plan) overask(rnd *rand.Rand, _ workFunc) {
	p.sustain(rnd, 3+rnd.IntN(8))
	p.compete(rnd, p.ShortestTTL()/10)
}

// compete lets several nodes ask for one lock. Two of them have one caller each, so the queue is never short.
func (p *Plan) compete(rnd *rand.Rand, hold time.Duration) {
	p.Clients = 3 + rnd.IntN(3)
	turn, lock := hold+p.Trip, pick(rnd, popularNames)
	p.Length, p.Window, p.Judge = min(p.Length, 300*turn), 60*turn, judgeShares
	for node := range p.Clients {
		d := workload.Demand{
			Node: node, Name: lock.name, Kinds: lock.kinds[node%2], Hold: hold, Wait: 20 * turn, Metadata: rnd.IntN(3) == 0,
		}
		if node == 0 || node > 2 {
			d.Interval = turn / time.Duration(3*holders(d))
		}
		p.Demands = append(p.Demands, d)
	}
}

// slowDown makes a world in which every request takes longer than the second for which a caller of Locks waits
// for a release. A hand-over still has to cost only one round trip, and readers must not wait for each other.
func (p *Plan) slowDown(rnd *rand.Rand, _ workFunc) {
	p.sustain(rnd, 10+rnd.IntN(10))
	p.Trip, p.Trips = between(rnd, 1100*time.Millisecond, 2*time.Second), nil
	hold := between(rnd, 10*time.Millisecond, 500*time.Millisecond)
	switch turn := hold + p.Trip; rnd.IntN(4) {
	case 0: // goroutines of one process take turns
		p.Clients, p.Window, p.Judge = 1, 60*turn, judgeShares
		p.Demands = slices.Repeat([]workload.Demand{{Name: "exclusive-0", Kinds: []string{""}, Hold: hold, Wait: 20 * turn}}, 4)
	case 1: // many readers, and no writer
		p.Clients, p.Length, p.Window, p.Judge = 1, min(p.Length, 90*time.Second), 10*p.Trip, judgeSuccesses
		p.Demands = []workload.Demand{{Name: "readers-0", Kinds: []string{"r"}, Interval: p.Trip / 64, Hold: hold, Wait: 3 * p.Trip}}
	default:
		p.compete(rnd, hold)
	}
}

// oneIn is how rare the rare kind is in a mixed overload.
const oneIn = 8

// mix makes a world in which readers and writers together ask for one lock twelve times in the time of a turn.
// Either kind may be the rare one. Each node has a demand for the common kind, and then one for the rare kind.
func (p *Plan) mix(rnd *rand.Rand, _ workFunc) {
	const hold = 100 * time.Millisecond
	p.sustain(rnd, 3+rnd.IntN(3))
	p.Clients, p.Trip, p.Trips = 1+rnd.IntN(3), between(rnd, time.Millisecond, hold), nil
	turn, kinds := hold+p.Trip, pick(rnd, [][]string{{"", "r"}, {"r", ""}})
	p.Length, p.Window, p.Judge = min(p.Length, 600*turn+20*time.Second), 240*turn, judgeKinds
	for node := range p.Clients {
		rare := workload.Demand{
			Node: node, Name: "mixed-0", Kinds: kinds[1:], Hold: hold, Wait: 12 * turn,
			Interval: turn * time.Duration(oneIn*p.Clients) / 12,
		}
		common := rare
		common.Kinds, common.Interval = kinds[:1], rare.Interval/(oneIn-1)
		p.Demands = append(p.Demands, common, rare)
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
	p.Window, p.Judge = 3*time.Second, judgeSuccesses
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
	before, window := r.Turns(), w.plan.Window
	if !workload.Pause(ctx, window) {
		return ""
	}
	turns := r.Turns()
	for i := range turns {
		turns[i] -= before[i]
	}
	w.T().Logf("turns %v in %v after %s", turns, window, w.interruption)
	r.Judged("progress")
	if complaint := w.plan.Judge(w.plan, turns); complaint != "" {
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

// possibleTurns returns how often the lock can change hands in a window. Each time takes a round trip.
// Where crowds of readers are in the queue it takes three, because the next one reads and watches again.
// A call that may not share needs one more, because it can't rely on the join of another call.
func (p Plan) possibleTurns() int {
	handOver := p.Trip
	if slices.ContainsFunc(p.Demands, func(d workload.Demand) bool { return slices.Contains(d.Kinds, "r") }) {
		handOver *= 3
	}
	if p.Seen() || slices.ContainsFunc(p.Demands, func(d workload.Demand) bool { return d.Metadata }) {
		handOver += p.Trip
	}
	return int(p.Window / (p.Demands[0].Hold + handOver))
}

// judgeShares requires that the demands for one lock use half of its time, and that each gets half of an equal share.
func judgeShares(p Plan, turns []int) string {
	total := 0
	for i, d := range p.Demands {
		if least := p.possibleTurns() / (2 * len(p.Demands)); turns[i] < least {
			return fmt.Sprintf("client %d got %d turns instead of at least %d", d.Node, turns[i], least)
		}
		total += turns[i]
	}
	if least := p.possibleTurns() * holders(p.Demands[0]) / 2; total < least {
		return fmt.Sprintf("all clients got %d turns instead of at least %d", total, least)
	}
	return ""
}

// judgeSuccesses requires that three quarters of the calls succeed, none of which excludes another.
func judgeSuccesses(p Plan, turns []int) string {
	if least := int(p.Window/p.Demands[0].Interval) * 3 / 4; turns[0] < least {
		return fmt.Sprintf("%d calls succeeded instead of at least %d", turns[0], least)
	}
	return ""
}

// judgeKinds requires that the common kind of a mixed overload gets a third of the possible turns, and the
// rare kind half of its share of them.
func judgeKinds(p Plan, turns []int) string {
	var got [2]int
	for i, n := range turns {
		got[i%2] += n
	}
	for i, least := range []int{p.possibleTurns() / 3, p.possibleTurns() / (2 * oneIn)} {
		if got[i] < least {
			return fmt.Sprintf("calls of kind %q got %d turns instead of at least %d", p.Demands[i].Kinds[0], got[i], least)
		}
	}
	return ""
}
