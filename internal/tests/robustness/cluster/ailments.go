package cluster

import (
	"slices"
	"time"

	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// An ailment is a way in which a member can be bad.
type ailment struct {
	name       string
	begin, end func(c *Cluster, m int) error
	canLead    bool // the other members notice nothing
}

var (
	dead     = ailment{name: "dead", begin: (*Cluster).kill, end: (*Cluster).restart}
	isolated = ailment{name: "isolated", begin: (*Cluster).isolate, end: (*Cluster).rejoin}
	mute     = ailment{name: "mute", begin: (*Cluster).mute, end: (*Cluster).rejoin}
	frozen   = ailment{name: "frozen", begin: (*Cluster).freeze, end: (*Cluster).heal}
	slow     = ailment{name: "slow", begin: (*Cluster).slowDown, end: (*Cluster).heal, canLead: true}
)

func (c *Cluster) kill(m int) error {
	c.etcd.Stop(m)
	return nil
}

func (c *Cluster) restart(m int) error { return c.etcd.Restart(m) }
func (c *Cluster) isolate(m int) error { return c.etcd.Isolate(m) }
func (c *Cluster) mute(m int) error    { return c.etcd.Mute(m) }
func (c *Cluster) rejoin(m int) error  { return c.etcd.Rejoin(m) }

// freeze holds all that passes the proxies of a member, and leaves the connections open. That is what peers and clients see
// of a process that is stopped. But its clock goes on, so a leader steps down, and revokes no leases when it wakes up.
func (c *Cluster) freeze(m int) error {
	each(slices.Concat(c.fromClients(m), c.withPeers(m)), (*fault.Proxy).Stall)
	return nil
}

// slowDown adds two seconds to each request of a client.
func (c *Cluster) slowDown(m int) error {
	each(c.fromClients(m), delay(time.Second))
	return nil
}

func (c *Cluster) heal(m int) error {
	each(c.fromClients(m), (*fault.Proxy).Heal)
	return c.rejoin(m)
}

// fromClients returns the proxies through which clients reach a member.
func (c *Cluster) fromClients(m int) (proxies []*fault.Proxy) {
	for _, conns := range c.all {
		proxies = append(proxies, conns.proxies[m])
	}
	return proxies
}

// withPeers returns the proxies between a member and the others.
func (c *Cluster) withPeers(m int) (proxies []*fault.Proxy) {
	for _, peer := range others(m) {
		proxies = append(proxies, c.etcd.Link(m, peer), c.etcd.Link(peer, m))
	}
	return proxies
}

func each(proxies []*fault.Proxy, do func(*fault.Proxy)) {
	for _, p := range proxies {
		do(p)
	}
}
