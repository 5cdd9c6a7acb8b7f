package cluster

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency/failover"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/rawclient"
)

// Route says how a client reaches the members.
type Route struct {
	Failover  bool // with the options of that package
	KeepAlive bool // with the keepalive settings of the guide
	Gateway   bool // through the gateway of each member
}

// connections are what lies between a client and the cluster: a proxy for each member.
type connections struct {
	Route
	traffic *traffic
	proxies []*fault.Proxy
	lose    atomic.Int64 // how many answers are still to be lost
}

// newConnections must not be called during a fault.
func (c *Cluster) newConnections(route Route) (*connections, error) {
	conns := &connections{Route: route, traffic: &c.traffic}
	c.all = append(c.all, conns)
	for m, target := range c.etcd.Endpoints() {
		if route.Gateway {
			target = c.gateways[m].Endpoint()
		}
		proxy, err := fault.NewProxy(target)
		if err != nil {
			return nil, err
		}
		conns.proxies = append(conns.proxies, proxy)
	}
	return conns, nil
}

func (c *connections) endpoints() (all []string) {
	for _, p := range c.proxies {
		all = append(all, p.Endpoint())
	}
	return all
}

// dial returns a client that takes the route, and has the name in the record of the traffic. The interceptors among opts see
// what it sends to the network.
func (c *connections) dial(name string, config clientv3.Config, opts ...grpc.DialOption) (*clientv3.Client, error) {
	if c.KeepAlive {
		config.DialKeepAliveTime, config.DialKeepAliveTimeout = 10*time.Second, 5*time.Second
	}
	if c.Failover {
		config.DialOptions = failover.DialOptions()
	}

	losing := grpc.WithChainUnaryInterceptor(c.loseAnswers)
	recording := grpc.WithStatsHandler(&tap{traffic: c.traffic, client: name, conns: c, last: -1})
	config.DialOptions = slices.Concat(config.DialOptions, rawclient.Own(losing, recording), rawclient.Own(opts...))
	return clientv3.New(config)
}

// loseAnswers is a [grpc.UnaryClientInterceptor] that loses answers to calls that were carried out.
func (c *connections) loseAnswers(
	ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	err := invoke(ctx, method, req, reply, conn, opts...)
	if err != nil || c.lose.Load() <= 0 {
		return err
	}
	c.lose.Add(-1)
	return status.Error(codes.Unavailable, "error reading from server: EOF")
}

func (c *connections) close() {
	for _, p := range c.proxies {
		p.Close()
	}
}
