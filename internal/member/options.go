// Package member makes a gRPC client use one member of etcd, and move to another when that one fails it.
//
// A [stay] times the requests to the member in use. When one is overdue or fails, the [selector] compares
// the members with probes, and moves if another is much quicker. The interceptors then break off what is
// safe to send again. So no request of the program serves as a probe, and a cluster that is slow as a
// whole gets no request twice. Probes and pings don't wait at the gate of package retry: their number doesn't depend on the
// calls, and they are how a client finds a member that works.
//
// stay.go, selector.go, compare.go, patience.go, inflight.go and watches.go decide, and need no connection. balancer.go
// and probe.go connect them to gRPC. request.go, login.go and stream.go have the interceptors, and call.go links
// those to the balancer. spares.go keeps the auth token valid on the other members, and token.go that of a stream.
package member

import (
	"slices"

	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/rawclient"
)

// DialOptions installs the balancer and the interceptors.
func DialOptions() []grpc.DialOption {
	shared := new(logins)
	options := rawclient.Own(
		grpc.WithDisableServiceConfig(), // that of etcd's resolver, which asks for round_robin
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"`+balancerName+`": {}}]}`),
		grpc.WithChainStreamInterceptor(interceptStream),
	)
	options = append(options, rawclient.OwnOption{
		DialOption:   grpc.WithChainUnaryInterceptor(shared.intercept, interceptRefusedLogin, interceptRequest),
		SharesLogins: true,
	})
	return slices.Clip(options) // a program may append to it once for each client
}
