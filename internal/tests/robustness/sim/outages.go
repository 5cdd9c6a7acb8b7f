package sim

import (
	"context"
	"math/rand/v2"
	"time"

	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// outlasting selects the work whose calls wait out an outage.
func outlasting(name string) bool {
	return workload.Group("outage")(name) || name == "lock/lock" || name == "lock/locker" || name == "election/campaign"
}

// blackOut makes a world in which patient calls wait behind long holds, while outages end their sessions. In half of the
// worlds there are no other faults.
func (p *Plan) blackOut(rnd *rand.Rand, kinds workFunc) {
	if rnd.IntN(2) == 0 {
		p.removeFaults()
	}
	p.Kinds, p.Length = kinds(outlasting), min(p.Length, 5*time.Minute)
	p.Workers, p.Locks, p.Elections = 2, 1+rnd.IntN(2), 1
	p.LongHolds, p.Patient, p.Busy, p.Think = 2, true, true, 200*time.Millisecond
	p.TTLs, p.Trips = []int{2 + rnd.IntN(4)}, tripsIf(short)
	p.Actions, p.Inaction = append(p.Actions, stalling, stalling, stalling, restarting), 3*p.ShortestTTL()
}

var stalling = workload.Action{Name: "stall clients beyond their TTL", Disturbs: true, Do: stall}

// stall stalls all messages of some nodes for longer than their sessions live. Half of the time, a node's connections break
// first.
func stall(r *workload.Run, ctx context.Context, rnd *rand.Rand) string {
	length := between(rnd, r.Plan.LongestTTL(), 3*r.Plan.LongestTTL())
	for _, n := range some(rnd, r.Nodes, 0.5) {
		stallNode(r, n, length, rnd.IntN(2) == 0)
	}
	workload.Pause(ctx, length)
	return "some clients"
}

// stallNode stalls all messages of a node, and breaks its connections if cut is set.
func stallNode(r *workload.Run, n *workload.Node, length time.Duration, cut bool) {
	n.DisturbAll(workload.Span{From: r.Now(), To: r.Now() + length + time.Millisecond})
	network := r.Host.(*world).networks[n.Name]
	network.Stall(length)
	if cut {
		network.Cut()
	}
}
