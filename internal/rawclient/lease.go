package rawclient

import (
	"cmp"
	"context"
	"reflect"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	v3 "go.etcd.io/etcd/client/v3"
)

// Lease returns the client's Lease API, without retries unless [Client.LeaseRetries].
func (c *Client) Lease() v3.Lease {
	if c.LeaseRetries() {
		return c.client.Lease
	}
	return v3.NewLeaseFromLeaseClient(leaseService{c.LeaseService()}, c.client, 0)
}

// LeaseRetries reports whether requests about leases have to pass through client.Lease.
func (c *Client) LeaseRetries() bool {
	// Only a client with a connection has the call options that make requests wait for one.
	return c.client.ActiveConnection() == nil || c.LeaseService() == nil
}

// LeaseService returns the gRPC service behind client.Lease, or nil if the program has replaced
// either of them. It may use the connection of another client, from which the Lease was borrowed.
func (c *Client) LeaseService() pb.LeaseClient {
	api := c.innerLease()
	if !sameImplementation(api, stockLease) {
		return nil
	}
	return fieldAs[pb.LeaseClient](fieldAs[pb.LeaseClient](api, "remote"), "lc")
}

// LeaseReplaced reports whether the program has replaced or wrapped client.Lease, other than with a
// namespace.
func (c *Client) LeaseReplaced() bool {
	return reflect.TypeOf(c.innerLease()) != reflect.TypeOf(stockLease)
}

// LeaseCtx returns a context that is canceled by client.Lease.Close. It is never canceled if the
// program has replaced client.Lease.
func (c *Client) LeaseCtx() context.Context {
	if c.LeaseReplaced() {
		return context.Background()
	}
	api := c.innerLease()
	return cmp.Or(fieldAs[context.Context](api, "stopCtx"), context.Background())
}

// StreamsMayLogIn reports whether opening a stream may cost the server a password check. The
// credentials of a borrowed connection are unknown.
func (c *Client) StreamsMayLogIn() bool {
	return c.client.Username != "" || c.client.ActiveConnection() == nil && c.LeaseService() != nil
}

// innerLease returns client.Lease without namespaces, which change only which keys TimeToLive lists.
func (c *Client) innerLease() v3.Lease {
	api, _ := withoutNamespaces(c.client.Lease, namespacedLease)
	return api
}

// KeepAliveOnce calls client.KeepAliveOnce and limits its retries. By itself that method retries
// without a pause for as long as a member refuses.
func (c *Client) KeepAliveOnce(ctx context.Context, id v3.LeaseID) (*v3.LeaseKeepAliveResponse, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return c.client.KeepAliveOnce(&fewRetries{Context: ctx, cancel: cancel}, id)
}

// fewRetries is a context that is canceled after a few calls of Err. KeepAliveOnce calls Err after
// each failure (isHaltErr in client/v3), and a wrapper of the client may call it too.
type fewRetries struct {
	context.Context

	cancel context.CancelFunc
	calls  atomic.Int32
}

// Err implements [context.Context].
func (c *fewRetries) Err() error {
	if c.calls.Add(1) > 8 {
		c.cancel()
	}
	return c.Context.Err()
}
