package rawclient

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// CanPing reports whether the client has a connection for [Client.Ping], of its own or a borrowed one.
func (c *Client) CanPing() bool { return c.client.ActiveConnection() != nil || c.LeaseService() != nil }

// Ping sends one request that changes nothing and causes no login: it asks about a lease that can't exist.
func (c *Client) Ping(ctx context.Context) error {
	service := c.LeaseService()
	if service == nil {
		service = pb.NewLeaseClient(c.client.ActiveConnection())
	}
	_, err := leaseService{service}.LeaseTimeToLive(WithoutLogin(ctx), new(pb.LeaseTimeToLiveRequest), grpc.WaitForReady(true))
	return rpctypes.Error(err)
}
