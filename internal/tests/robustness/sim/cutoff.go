package sim

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"example.com/etcd/concurrency/internal/tests/library"
	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// cutoffWork selects the kinds of locks and elections whose holders notice a loss.
func cutoffWork(name string) bool {
	return either("lock", "kinds", "context", "election")(name) && name != "lock/orphan" && name != "kinds/upstream"
}

// cutOff makes a world in which holders keep their locks for long while rivals wait, and are cut off from the server or
// evicted. So many holds end with a loss, and the next begins as soon as etcd allows it. In half of the worlds streams
// fail too, so that only a read shows what has happened.
func (p *Plan) cutOff(rnd *rand.Rand, kinds workFunc) {
	p.removeFaults()
	p.Kinds, p.Length = kinds(cutoffWork), min(p.Length, 4*time.Minute)
	if rnd.IntN(2) == 0 {
		p.Kinds = some(rnd, p.Kinds, 0.2)
	}
	p.Workers, p.Locks, p.Nested, p.Elections, p.Burst = 1, 2+rnd.IntN(2), 0, 1, 3
	p.LongHolds, p.Patient, p.Busy, p.Think = 1, true, true, 200*time.Millisecond
	p.TTLs, p.Trips = []int{2 + rnd.IntN(4)}, tripsIf(short)
	p.Margins = p.Subject == library.Here.Name && rnd.IntN(4) != 0

	p.Actions = append(some(rnd, workload.Actions, 0.5), cuttingOff, cuttingOff, cuttingOff, evictingUnseen, workload.EvictHolder)
	p.Inaction = p.ShortestTTL()
	if rnd.IntN(2) == 0 {
		p.Faults = []string{"stream-dead", "stream-cut"}
	}
}

var (
	cuttingOff     = workload.Action{Name: "cut a holder off", Disturbs: true, Do: cutOff}
	evictingUnseen = workload.Action{Name: "evict a waiter while watches are broken", Disturbs: true, Do: evictUnseen}
)

// cutOff stalls all messages of a node that holds a lock, mostly for longer than its sessions live. Half of the time, its
// connections break first.
func cutOff(r *workload.Run, ctx context.Context, rnd *rand.Rand) string {
	holders := slices.DeleteFunc(slices.Clone(r.Nodes), func(n *workload.Node) bool { return !n.Holds() })
	if len(holders) == 0 {
		return ""
	}

	n, ttl := pick(rnd, holders), r.Plan.ShortestTTL()
	length := between(rnd, ttl/2, 3*ttl/2)
	stallNode(r, n, length, rnd.IntN(2) == 0)
	workload.Pause(ctx, length)
	return n.Name
}

// evictUnseen deletes the key of a waiter while all nodes reconnect, so that no event reports it. No session is lost.
func evictUnseen(r *workload.Run, ctx context.Context, rnd *rand.Rand) string {
	const length = 100 * time.Millisecond
	for _, n := range r.Nodes {
		stallNode(r, n, length, true)
	}

	r.EvictWaiter(rnd)
	workload.Pause(ctx, length)
	return "all clients"
}
