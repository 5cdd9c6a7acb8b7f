package main

import (
	"context"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// connections are what lies between a client and the cluster: a proxy for each member.
type connections struct {
	failover bool // the client has the options of that package
	proxies  []*fault.Proxy
	lose     atomic.Int64 // how many answers are still to be lost
}

func newConnections(members []string) (*connections, error) {
	c := &connections{}
	for _, member := range members {
		proxy, err := fault.NewProxy(member)
		if err != nil {
			return nil, err
		}
		c.proxies = append(c.proxies, proxy)
	}
	return c, nil
}

func (c *connections) endpoints() (all []string) {
	for _, p := range c.proxies {
		all = append(all, p.Endpoint())
	}
	return all
}

// dialOptions let the client lose answers to calls that were carried out.
func (c *connections) dialOptions() []grpc.DialOption {
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		err := invoke(ctx, method, req, reply, conn, opts...)
		if err == nil && c.lose.Load() > 0 && c.lose.Add(-1) >= 0 {
			return status.Error(codes.Unavailable, "error reading from server: EOF")
		}
		return err
	})}
}

// heal ends all faults of the connections.
func (c *connections) heal() {
	c.lose.Store(0)
	for _, p := range c.proxies {
		p.Heal()
	}
}
