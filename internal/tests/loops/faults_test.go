package loops

import (
	"time"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// A fault is a time in which etcd is down, or one replica of each service can't reach it.
type fault struct {
	name   string
	length time.Duration

	down        bool           // etcd is stopped
	atStart     bool           // the fault begins before the replicas start, and not once they have a leader
	hitsStandby bool           // the session of a standby expires
	strike      func(*service) // if not nil, is called for each service when the fault begins
}

var faults = []fault{
	{name: "short-outage", length: ttl * 3 / 2, down: true, hitsStandby: true}, // ends while Close still tries to revoke
	{name: "long-outage", length: 10 * ttl, down: true, hitsStandby: true},
	{name: "outage-kills-leader", length: 10 * ttl, down: true, hitsStandby: true, strike: crashLeader},
	{name: "outage-at-start", length: 5 * ttl, down: true, atStart: true},
	{name: "leader-cut-off", length: cutLength, strike: cutOffLeader},
	{name: "standby-cut-off", length: cutLength, hitsStandby: true, strike: cutOffStandby},
}

const cutLength = 4 * ttl

// The first replica to start is the leader, and the second one is next in the queue.
func crashLeader(s *service)   { s.replicas[0].crash() }
func cutOffLeader(s *service)  { s.replicas[0].network.Stall(cutLength) }
func cutOffStandby(s *service) { s.replicas[1].network.Stall(cutLength) }

// begin starts the fault, and returns a function that ends it once its length has passed.
func (f fault) begin(b *virtual.Bubble, services []*service) (finish func()) {
	end := time.Now().Add(f.length)
	if f.strike != nil {
		for _, s := range services {
			f.strike(s)
		}
	}
	if !f.down {
		return func() { b.Sleep(time.Until(end)) }
	}

	b.Server().Stop()
	return func() {
		b.Sleep(time.Until(end) - virtual.Starting)
		if err := b.Server().Start(); err != nil {
			b.T().Fatal(err)
		}
	}
}
