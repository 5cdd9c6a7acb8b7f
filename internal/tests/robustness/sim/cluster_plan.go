package sim

import (
	"math/rand/v2"
	"time"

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

	for range p.Clients {
		p.Routes = append(p.Routes, cluster.Route{Failover: rnd.IntN(2) == 0, KeepAlive: rnd.IntN(2) == 0, Gateway: rnd.IntN(3) == 0})
	}
	if rnd.IntN(2) == 0 {
		p.Auth = cluster.Auth{
			User:     pick(rnd, []string{cluster.Root, cluster.Service, cluster.Service}),
			JWT:      rnd.IntN(2) == 0,
			TokenTTL: pick(rnd, []time.Duration{10 * time.Second, time.Minute, 5 * time.Minute}),
		}
	}
}
