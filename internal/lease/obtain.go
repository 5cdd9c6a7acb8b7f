package lease

import (
	"cmp"
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/retry"
)

// leaseStatus is what a server has reported about a lease.
type leaseStatus struct {
	id     v3.LeaseID
	ttl    time.Duration // as granted
	expiry time.Time     // the lease lives until then, or longer

	fromDouble bool // see [testDouble]
}

// grant requests a new lease with the TTL in seconds. As with a renewal, the expiry counts from when the request was sent;
// see [clock].
func (l *Lease) grant(ctx context.Context, ttl int64, policy *retry.Policy) (got leaseStatus, err error) {
	// The server chooses the ID, so each retry or hedge may create another lease. The unused ones have no keys, and expire.
	// If all requests asked for the same ID, a delayed one could revive the lease after it was revoked.
	send := func(ctx context.Context) (leaseStatus, error) {
		sent := time.Now()
		resp, err := l.shared.Conn.Lease().Grant(ctx, ttl)
		if err != nil {
			return leaseStatus{}, err
		}
		granted := seconds(cmp.Or(resp.TTL, ttl)) // a test double may leave it out
		return leaseStatus{
			id: resp.ID, ttl: granted, expiry: sent.Add(granted), fromDouble: l.isDouble(resp.ResponseHeader),
		}, nil
	}
	if l.shared.Conn.LeaseService() != nil {
		got, err = retry.Call(ctx, policy, send)
	} else { // client.Lease is wrapped, and the wrapper decides about retries
		l.shared.Conn.Connect()
		got, err = l.shared.Conn.Read(ctx, send)
	}
	l.id = got.id
	if err == nil && ctx.Err() != nil { // the caller has given up, so nobody will use the lease
		l.revokeUnused()
		err = ctx.Err()
	}
	return got, err
}

// adopt requests the status of an existing lease. It fails if the safety margin is not shorter than the TTL of that lease.
func (l *Lease) adopt(ctx context.Context, policy *retry.Policy) (leaseStatus, error) {
	got, err := retry.Call(ctx, policy, l.timeToLive)
	if err == nil && l.clock.margin >= got.ttl {
		err = marginError{l.clock.margin, got.ttl}
	}
	return got, err
}

// currentRevision returns a revision of the store that is at least that of the newest key on the lease.
//
// The revision in the header of TimeToLive may be too old, because the member may not have applied the newest writes yet.
// So currentRevision sends a transaction that contains only an empty nested transaction. That changes nothing and needs no
// permission, but goes through the Raft log like a write.
func (l *Lease) currentRevision(ctx context.Context, policy *retry.Policy) (int64, error) {
	resp, err := retry.Call(ctx, policy, func(ctx context.Context) (*v3.TxnResponse, error) {
		return l.shared.Conn.KV().Txn(ctx).Then(v3.OpTxn(nil, nil, nil)).Commit()
	})
	if err != nil {
		return 0, err
	}
	return resp.Header.GetRevision(), nil
}

// timeToLive requests the status of the lease once. The server rounds the remaining time down to seconds.
func (l *Lease) timeToLive(ctx context.Context) (leaseStatus, error) {
	sent := time.Now()
	send := func() (*v3.LeaseTimeToLiveResponse, error) { return l.shared.Conn.Lease().TimeToLive(ctx, l.id) }
	var resp *v3.LeaseTimeToLiveResponse
	var err error
	if l.shared.Conn.LeaseReplaced() {
		if l.client.ActiveConnection() == nil {
			resp, err = callDouble(send)
		} else {
			resp, err = callOptional(send)
		}
		empty := err == nil && l.isDouble(resp.ResponseHeader) && resp.TTL == 0 && resp.GrantedTTL == 0
		if empty || errors.Is(err, errors.ErrUnsupported) {
			// The test double doesn't implement TimeToLive, so nothing is known about the expiry until the first renewal.
			return leaseStatus{id: l.id, ttl: l.clock.ttl, expiry: sent, fromDouble: true}, nil
		}
	} else {
		resp, err = send()
	}
	if err != nil {
		return leaseStatus{}, err
	}
	ttl, left := seconds(cmp.Or(resp.GrantedTTL, resp.TTL)), seconds(resp.TTL) // a test double may report only one
	switch {
	case left < 0: // etcd reports a lease that it doesn't have with a TTL of -1
		return leaseStatus{}, rpctypes.ErrLeaseNotFound
	case left > ttl:
		// A member that is losing the leadership may report 292 years, the largest Duration. The real remaining time is
		// unknown, so assume that none is left until a renewal is confirmed.
		left = 0
	}
	return leaseStatus{id: l.id, ttl: ttl, expiry: sent.Add(left), fromDouble: l.isDouble(resp.ResponseHeader)}, nil
}

// revokeUnused revokes a new lease after its session has failed to open. Errors don't matter, because the
// lease has no keys and expires.
func (l *Lease) revokeUnused() {
	// Try for a second. The caller's context may have ended, so use the client's context, with the values of Config.Ctx.
	ctx, cancel := context.WithTimeout(contexts.WithValuesOf(l.Conn().Ctx(), l.parent), time.Second)
	defer cancel()
	_, _ = l.shared.Conn.Read(ctx, func(ctx context.Context) (*v3.LeaseRevokeResponse, error) {
		return l.shared.Conn.Lease().Revoke(ctx, l.id)
	})
}
