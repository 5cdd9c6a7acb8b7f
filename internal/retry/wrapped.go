package retry

import (
	"context"
	"errors"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
)

// If the program has wrapped an API, requests can't bypass etcd's client. That retries a read, a login or a
// request about a lease a hundred times with hardly a pause, for as long as members refuse it for lack of a
// leader. It finds a member that has one, but floods a cluster that has none, and the caller sees nothing of it.

const (
	// leaderCheckDelay leaves the client time to try each member, and most distant servers time to respond.
	leaderCheckDelay = 250 * time.Millisecond
	// leaderChecks is how many refusals in a row are unlikely to have come from the same member.
	leaderChecks = 6
	// leaderKnownFor is how long a response shows that the cluster has a leader.
	leaderKnownFor = time.Second
)

// retriedByClient calls send, which passes through the retries of etcd's client. If there is no prompt response
// and no member has a leader, it starts over without requiring one, so that the request waits there.
func (c *Client) retriedByClient[R any](ctx context.Context, send func(context.Context) (R, error)) (R, error) {
	leader, ok := ctx.Value(leaderKey{}).(*leaderContext)
	if !ok {
		return send(ctx)
	}
	if !c.CanPing() {
		return send(anyMemberContext{ctx, leader})
	}
	first, cancel := context.WithCancelCause(ctx)
	var checking sync.WaitGroup
	defer checking.Wait()
	defer cancel(nil)
	checking.Go(func() {
		if Sleep(first, leaderCheckDelay); c.leaderless(first) {
			cancel(rpctypes.ErrNoLeader)
		}
	})
	resp, err := send(first)
	switch {
	case err == nil:
		c.sawLeader()
	case context.Cause(first) == rpctypes.ErrNoLeader:
		return send(anyMemberContext{ctx, leader})
	}
	return resp, err
}

// leaderless reports whether the members lack a leader.
func (c *Client) leaderless(ctx context.Context) bool {
	for range leaderChecks {
		if ctx.Err() != nil || c.leaderKnown() {
			return false
		}
		if err := c.Ping(ctx); !errors.Is(err, rpctypes.ErrNoLeader) {
			if served(err) {
				c.sawLeader()
			}
			return false
		}
	}
	return true
}

func (c *Client) sawLeader() { c.leaderSeen.Store(new(time.Now())) }

func (c *Client) leaderKnown() bool {
	seen := c.leaderSeen.Load()
	return seen != nil && time.Since(*seen) < leaderKnownFor
}

// KV returns the client's KV API, if possible without retries.
func (c *Client) KV() v3.KV {
	if c.KVReplaced() {
		return wrappedKV{c.Client.KV(), c}
	}
	return c.Client.KV()
}

// Lease returns the client's Lease API, if possible without retries.
func (c *Client) Lease() v3.Lease {
	if c.LeaseRetries() {
		return wrappedLease{c.Client.Lease(), c}
	}
	return c.Client.Lease()
}

type wrappedKV struct {
	v3.KV
	client *Client
}

func (kv wrappedKV) Get(ctx context.Context, key string, opts ...v3.OpOption) (*v3.GetResponse, error) {
	return kv.client.retriedByClient(ctx, func(ctx context.Context) (*v3.GetResponse, error) { return kv.KV.Get(ctx, key, opts...) })
}

type wrappedLease struct {
	v3.Lease
	client *Client
}

func (l wrappedLease) Grant(ctx context.Context, ttl int64) (*v3.LeaseGrantResponse, error) {
	return l.client.retriedByClient(ctx, func(ctx context.Context) (*v3.LeaseGrantResponse, error) { return l.Lease.Grant(ctx, ttl) })
}

func (l wrappedLease) Revoke(ctx context.Context, id v3.LeaseID) (*v3.LeaseRevokeResponse, error) {
	return l.client.retriedByClient(ctx, func(ctx context.Context) (*v3.LeaseRevokeResponse, error) { return l.Lease.Revoke(ctx, id) })
}

func (l wrappedLease) TimeToLive(ctx context.Context, id v3.LeaseID, opts ...v3.LeaseOption) (*v3.LeaseTimeToLiveResponse, error) {
	return l.client.retriedByClient(ctx, func(ctx context.Context) (*v3.LeaseTimeToLiveResponse, error) {
		return l.Lease.TimeToLive(ctx, id, opts...)
	})
}
