package sim

import (
	"math/rand/v2"
	"time"

	"example.com/etcd/concurrency/internal/tests/library"
	"example.com/etcd/concurrency/internal/tests/robustness/cluster"
	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// assemble makes a world of three members. Its faults are those of the package cluster.
func (p *Plan) assemble(rnd *rand.Rand, _ workFunc) {
	p.Faults, p.Outages, p.Trips = nil, nil, nil
	p.Actions = few(rnd, workload.Actions, 0.4)
	p.Length, p.Late = min(p.Length, 4*time.Minute), 0
	p.Repeats = pick(rnd, []float64{0, 0, 0, 0.05})

	// A request costs several times as much processor time as with one server, so there are fewer.
	p.Clients, p.Workers, p.Think = 4, 1+rnd.IntN(2), p.Think+time.Second
	p.Meeting = min(p.Meeting, p.Clients)

	// Shorter sessions would hardly ever survive an election among the members.
	for i := range p.TTLs {
		p.TTLs[i] += 3
	}

	for node := range p.Clients {
		gateway := node == 0 || rnd.IntN(4) == 0 // so that the faults of gateways always meet somebody
		p.Routes = append(p.Routes, cluster.Route{Failover: rnd.IntN(2) == 0, KeepAlive: rnd.IntN(2) == 0, Gateway: gateway})
	}
	if rnd.IntN(2) == 0 {
		p.Auth = cluster.Auth{
			User:     pick(rnd, []string{cluster.Root, cluster.Service, cluster.Service}),
			JWT:      rnd.IntN(2) == 0,
			TokenTTL: pick(rnd, []time.Duration{10 * time.Second, time.Minute, 5 * time.Minute}),
		}
	}

	// Only a session that has found many locks free sends short joins, and these begin in shared requests.
	if rnd.IntN(3) == 0 && p.Subject == library.Here.Name {
		p.Background, p.Streak = append(p.Background, streaking()...), 2
	}
}

// putOnTrial makes a cluster in which one trial follows the other, and little else happens.
func (p *Plan) putOnTrial(rnd *rand.Rand, work workFunc) {
	p.assemble(rnd, work)
	p.OnlyTrials = true
	p.Clients, p.Routes, p.Background = 1, p.Routes[:1], nil
}
