// Package cluster plays a workload on three members of etcd, and causes their faults. The command chaos uses it in real
// time, and the simulation in virtual time.
//
// The members run in this process, with Raft, TLS between them, and gRPC. Only the operator and the guest reach them
// directly. Every other connection passes a proxy, which can break, hold or delay it, and some also pass a gateway, which
// speaks HTTP/2:
//
//	client ── proxy ── (gateway) ── member ── proxy ── member
//
// faults.go lists the faults. [Cluster.Storm] causes many at a time. [Cluster.Episodes] leaves calm times between them, in
// which the promises about time apply, and puts two more properties on trial:
//
//	failover  while one member was bad, a client with the failover options lost its session, or one of its calls
//	          failed, was late, or was a write that it sent twice
//	login     after its token had become invalid, a client logged in for more than one request, or a call failed; it
//	          tried a refused password too often, or did not notice that the password works again
package cluster

import (
	"context"
	"fmt"
	"path/filepath"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/gateway"
	"example.com/etcd/concurrency/internal/tests/library"
	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

const members = 3

// Config describes a cluster and its clients.
type Config struct {
	Plan  workload.Plan
	Nodes []Node
	Auth  Auth
	Dir   string // an existing folder for the logs of the members
}

// virtual reports whether the cluster runs in virtual time.
func (c Config) virtual() bool { return c.Plan.Slack == 0 }

// Node describes a client of the workload.
type Node struct {
	Library library.Library
	Route
}

// Cluster is three members as the host of a workload.
type Cluster struct {
	Config
	workload.Leases
	Run *workload.Run
	// Guest is the process that faults may pause; see [Guest]. It has to be set before they begin.
	Guest Process

	etcd     *etcdtest.Cluster
	started  atomic.Bool             // etcd is set
	gateways []*gateway.Gateway      // by member
	all      []*connections          // of all clients but the operator and the guest
	byNode   map[string]*connections // those of the nodes

	traffic   traffic
	processes atomic.Int64 // that have connected beside the nodes

	troubledSince atomic.Pointer[time.Time] // nil between episodes
}

// Start starts the members, and connects the nodes.
func Start(config Config) (*Cluster, error) {
	c := &Cluster{Config: config, byNode: map[string]*connections{}, traffic: traffic{began: time.Now()}}
	if err := c.start(); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func (c *Cluster) start() (err error) {
	if err := c.writeSecret(); err != nil {
		return err
	}
	c.etcd, err = etcdtest.Start(etcdtest.Members(members), etcdtest.PeerProxies(), etcdtest.Config(c.configure))
	if err != nil {
		return err
	}
	c.started.Store(true)

	if err := c.enableAuth(); err != nil {
		return err
	}
	for _, endpoint := range c.etcd.Endpoints() {
		c.gateways = append(c.gateways, gateway.New(endpoint))
	}

	var libs []library.Library
	for _, n := range c.Nodes {
		libs = append(libs, n.Library)
	}
	c.Run, err = workload.New(c, c.Plan, c.traffic.began, libs...)
	return err
}

// Close closes the clients and stops the members.
func (c *Cluster) Close() {
	if c.Run != nil {
		c.Run.Close()
	}
	for _, conns := range c.all {
		conns.close()
	}
	for _, g := range c.gateways {
		g.Close()
	}
	if c.etcd != nil {
		c.etcd.Close()
	}
}

// Live lets the nodes work while disturb causes faults, and returns its error. See [workload.Run.Live].
func (c *Cluster) Live(disturb func() error) (err error) {
	stop := c.startAudit()
	defer stop()

	c.Run.Live(func() { err = disturb() })
	return err
}

// KeepTraffic adds the requests, logins, streams and moves of all clients to the logs in [Config.Dir]. All these files and the
// history have one clock.
func (c *Cluster) KeepTraffic() error {
	return workload.WriteFile(filepath.Join(c.Dir, "traffic.txt"), c.traffic.write)
}

// Connect implements [workload.Host]. No fault affects the connections of the operator.
func (c *Cluster) Connect(name string, opts ...grpc.DialOption) (*clientv3.Client, error) {
	if name == "operator" {
		return clientv3.New(c.Auth.config(Root, c.etcd.Endpoints()))
	}

	conns, err := c.newConnections(c.Nodes[len(c.byNode)].Route)
	if err != nil {
		return nil, err
	}
	c.byNode[name] = conns
	return c.dialAs(context.Background(), name, conns, opts)
}

// ConnectBeside implements [workload.Host].
func (c *Cluster) ConnectBeside(ctx context.Context, node string, opts ...grpc.DialOption) (*clientv3.Client, error) {
	name := fmt.Sprintf("process %d beside %s", c.processes.Add(1), node)
	return c.dialAs(ctx, name, c.byNode[node], opts)
}

// dialAs returns a client of the workload, with ctx as its Config.Context.
func (c *Cluster) dialAs(ctx context.Context, name string, conns *connections, opts []grpc.DialOption) (*clientv3.Client, error) {
	config := c.Auth.config(c.Auth.User, conns.endpoints())
	config.Context = ctx
	return conns.dial(name, config, append(c.DialOptions(), opts...)...)
}

// Revision implements [workload.Host].
func (c *Cluster) Revision() (int64, bool) {
	if c.virtual() {
		// The audit takes no time there, so it knows of a change before any client can.
		return max(c.Run.Audited(), 1), true
	}

	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	resp, err := c.Run.Operator.Get(ctx, "revision")
	if err != nil {
		return 0, false
	}
	return resp.Header.Revision, true
}

// LeaseTTL implements [workload.Host]. It can tell only between episodes, when it is certain which member leads.
func (c *Cluster) LeaseTTL(id clientv3.LeaseID) (left time.Duration, ok bool) {
	if !c.virtual() || c.troubledSince.Load() != nil {
		return 0, false
	}
	return etcdtest.LeaseTTL(c.etcd.Running(c.leader()), id)
}

// Delay implements [workload.Host]. A request may have been held since the episode began.
func (c *Cluster) Delay() time.Duration {
	if since := c.troubledSince.Load(); since != nil {
		return time.Since(*since)
	}
	return 0
}

// leaderAmong returns the member that all of the given ones take for the leader, if it is one of them.
func (c *Cluster) leaderAmong(voters []int) (leader int, ok bool) {
	leader, votes := -1, map[uint64]bool{}
	for _, m := range voters {
		server := c.etcd.Running(m)
		if server == nil {
			return 0, false
		}
		votes[server.Lead()] = true
		if server.Leader() == server.MemberID() {
			leader = m
		}
	}
	return leader, leader >= 0 && len(votes) == 1
}

// leader returns the member that a majority takes for the leader, or any if there is none.
func (c *Cluster) leader() int {
	for m := range members {
		if leader, ok := c.leaderAmong(others(m)); ok {
			return leader
		}
	}
	return 0
}

func others(m int) []int { return []int{(m + 1) % members, (m + 2) % members} }
