package concurrency

import (
	"cmp"
	"context"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/keepalive"
	"example.com/etcd/concurrency/internal/retry"
)

func seconds(n int64) time.Duration { return time.Duration(n) * time.Second }

// openLease has a lease granted or takes over the one in o, and keeps it alive.
func openLease(ctx context.Context, client *v3.Client, o sessionOptions, trace *tracing) (*lease, error) {
	asked := seconds(min(int64(o.ttl), math.MaxInt32)) // bounded, so that it can't overflow
	if o.margin < 0 || o.leaseID == v3.NoLease && o.margin >= asked {
		return nil, marginError(o.margin, asked)
	}
	// Everything that finish uses is set before the first renewal, whose response may end the session.
	l := &lease{client: client, state: stateOf(client), id: o.leaseID, parent: o.ctx, trace: trace}
	l.keepStreams = l.state.conn.StreamsMayLogIn()
	l.done = make(chan struct{})
	l.clock.ttl, l.clock.margin = asked, o.margin
	l.caller.Client, l.caller.Patience = l.state.conn, l.patience()
	l.caller.OnRetry = l.trace.repeated
	l.ctx, l.end = context.WithCancelCause(o.ctx)
	l.ctx = &clockContext{l.ctx, l.expire}
	l.lost, l.setLost = context.WithCancelCause(context.Background()) // the lease outlives o.ctx
	if l.id < v3.NoLease {                                            // there is no such lease
		l.setID()
		l.leaseNotFound()
		return l, nil
	}
	leaseAPI := l.state.conn.LeaseCtx()
	if leaseAPI.Err() != nil {
		l.end(nil)
		return nil, v3.ErrKeepAliveHalted{}
	}
	if err := l.open(ctx, int64(o.ttl), asked); err != nil {
		l.end(err)
		return nil, err
	}
	l.mu.Lock()
	if l.lost.Err() == nil { // or a renewal has ended the session already
		l.trace.opened(l.clock.until())
	}
	l.mu.Unlock()
	l.clock.start(l.expire)
	l.use()
	releaseWatches := l.state.watches.Retain()
	detach := context.AfterFunc(leaseAPI, func() {
		l.expire() // closing the client closes its Lease too, but has a cause of its own
		l.finish(orphaned)
	})
	// If o.ctx ends, only l.ctx has ended so far. o.ctx may be derived from the client's context.
	context.AfterFunc(l.ctx, func() {
		if client.Ctx().Err() != nil {
			l.finish(clientClosed)
		}
		l.finish(contextEnded)
		detach()
		releaseWatches()
		l.unuse()
	})
	return l, nil
}

// open has a lease granted, or takes over the given one, and starts its renewals. If that fails, it
// revokes only a lease that was granted.
func (l *lease) open(ctx context.Context, ttl int64, asked time.Duration) error {
	began, given := time.Now(), l.id != v3.NoLease
	what, obtain := "reported on the lease", l.adopt
	if !given {
		what, obtain = "granted a lease", func(ctx context.Context, caller *retry.Caller) (leaseStatus, error) {
			return l.create(ctx, ttl, caller)
		}
	}
	status, err := awaitAnswer(ctx, l, asked, what, obtain)
	if err != nil {
		return err
	}
	l.setID()
	l.clock.ttl, l.clock.deadline = status.ttl, status.expiry.Add(-l.clock.margin)
	l.caller.Patience = l.patience()
	if err = l.keepAlive(ctx, status, began, given); err == nil {
		return nil
	}
	l.end(err)
	l.renewal.Stop()
	l.renewal.Wait()
	if given {
		return err
	}
	if errors.Is(err, rpctypes.ErrLeaseNotFound) { // it expired before a renewal arrived
		err = noAnswer(l.client, l.clock.ttl, "renewed its lease in time", context.DeadlineExceeded, nil)
	}
	if !l.revoked.Load() && !status.fromDouble {
		l.revokeUnused()
	}
	return err
}

// setID sets what depends on the ID, which a lease gets only when it is granted.
func (l *lease) setID() {
	if l.trace != nil {
		l.trace.lease = l.id
	}
}

// keepAlive starts the renewals of a lease for which the servers were asked at the time began.
func (l *lease) keepAlive(ctx context.Context, status leaseStatus, began time.Time, given bool) (err error) {
	took := time.Since(began)
	alive := make(chan struct{}) // closed when the response to a renewal has left the session some life
	setAlive := sync.OnceFunc(func() { close(alive) })
	// A server responds to the renewal of an expired lease only after it has revoked the lease, which
	// may take half a second. On a shared stream other leases would wait behind it (Renew in
	// server/lease/lessor.go).
	mayExpire := given && time.Until(status.expiry) < time.Second+2*took
	l.renewal = l.newRenewal(mayExpire, func(sent time.Time, ttl time.Duration) {
		l.answered(sent, ttl)
		if time.Now().Before(l.clock.until()) {
			setAlive()
		}
	})
	if status.fromDouble {
		double := &testDouble{lease: l}
		l.renewal.Renew = double.renew
		if err := double.start(ctx); err != nil {
			return err
		}
	}
	due := began // a given lease may have less than a third of its life left
	if !given {
		due = began.Add(retry.Spread(l.renewal.Interval))
	}
	l.renewal.Start(due)
	if given && !status.fromDouble {
		if l.since, err = awaitAnswer(ctx, l, l.clock.ttl, "reported its revision", l.revision); err != nil {
			return err
		}
	}
	// Once renewals are in progress every third of a life, each response may take longer than that. Only the
	// first must come before the deadline. It may take as long as the response about the lease did.
	if time.Until(l.clock.until()) > took {
		return nil
	}
	bound, cancel := context.WithTimeout(ctx, l.clock.ttl) // without a renewal the lease is gone then
	defer cancel()
	select {
	case <-alive:
		return nil
	case <-l.ctx.Done(): // the lease is gone, or a context has ended, which the caller checks first
		return rpctypes.ErrLeaseNotFound
	case <-bound.Done():
		return noAnswer(l.client, l.clock.ttl, "renewed its lease", bound.Err(), l.renewal.LastError())
	}
}

// leaseStatus is what a server has reported about a lease.
type leaseStatus struct {
	id     v3.LeaseID
	ttl    time.Duration // as granted
	expiry time.Time     // the lease lives until then, or longer

	fromDouble bool // see [testDouble]
}

// isDouble reports whether a response with the given header comes from a [testDouble].
func (l *lease) isDouble(header *pb.ResponseHeader) bool {
	return header.GetClusterId() == 0 && l.state.conn.LeaseReplaced()
}

// awaitAnswer makes a call for which NewSession waits, and explains if no server has responded in
// time. If ctx has ended, the caller returns the error of ctx instead.
func awaitAnswer[R any](
	ctx context.Context, l *lease, within time.Duration, what string, call func(context.Context, *retry.Caller) (R, error),
) (R, error) {
	bound, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	var last atomic.Pointer[error] // because of which a call was sent again
	last.Store(new(error))
	caller := l.state.caller(l.patience(), l.trace)
	caller.OnRetry = func(_ context.Context, err error) {
		if err != retry.ErrNoAnswer {
			last.Store(&err)
		}
		l.trace.repeated(ctx, err)
	}
	answer, err := call(bound, caller)
	if err != nil && bound.Err() != nil {
		err = noAnswer(l.client, within, what, bound.Err(), *last.Load())
	}
	return answer, err
}

// create has a lease of ttl seconds granted.
func (l *lease) create(ctx context.Context, ttl int64, caller *retry.Caller) (got leaseStatus, err error) {
	// The server chooses the ID. If all attempts asked for the same one, a delayed attempt could revive
	// the lease after it was revoked. The leases of other attempts have no keys, and expire.
	grant := func(ctx context.Context) (leaseStatus, error) {
		sent := time.Now()
		resp, err := l.state.conn.Lease().Grant(ctx, ttl)
		if err != nil {
			return leaseStatus{}, err
		}
		granted := seconds(cmp.Or(resp.TTL, ttl)) // a test double may leave it out
		return leaseStatus{
			id: resp.ID, ttl: granted, expiry: sent.Add(granted), fromDouble: l.isDouble(resp.ResponseHeader),
		}, nil
	}
	if l.state.conn.LeaseService() != nil {
		got, err = retry.Call(ctx, caller, grant)
	} else { // the program's own implementation decides about retries
		l.state.conn.Connect()
		got, err = grant(ctx)
	}
	l.id = got.id
	if err == nil && ctx.Err() != nil {
		l.revokeUnused()
		err = ctx.Err()
	}
	return got, err
}

// adopt asks for the status of the given lease.
func (l *lease) adopt(ctx context.Context, caller *retry.Caller) (leaseStatus, error) {
	got, err := retry.Call(ctx, caller, l.timeToLive)
	if err == nil && l.clock.margin >= got.ttl {
		err = marginError(l.clock.margin, got.ttl)
	}
	return got, err
}

// revision returns a revision of the store that is at least that of the newest key on the lease.
// The header of TimeToLive is not enough, because the member may not have applied the newest writes
// yet. The nested transaction is empty, so it changes nothing and needs no permission, but goes
// through the log like a write.
func (l *lease) revision(ctx context.Context, caller *retry.Caller) (int64, error) {
	resp, err := retry.Call(ctx, caller, func(ctx context.Context) (*v3.TxnResponse, error) {
		return l.state.conn.KV().Txn(ctx).Then(v3.OpTxn(nil, nil, nil)).Commit()
	})
	if err != nil {
		return 0, err
	}
	return resp.Header.GetRevision(), nil
}

// timeToLive asks for the status of the lease once. The server rounds the remaining time down to seconds.
func (l *lease) timeToLive(ctx context.Context) (leaseStatus, error) {
	sent := time.Now()
	send := func() (*v3.LeaseTimeToLiveResponse, error) { return l.state.conn.Lease().TimeToLive(ctx, l.id) }
	var resp *v3.LeaseTimeToLiveResponse
	var err error
	if l.state.conn.LeaseReplaced() {
		resp, err = callOptional(send)
		empty := err == nil && l.isDouble(resp.ResponseHeader) && resp.TTL == 0 && resp.GrantedTTL == 0
		if empty || errors.Is(err, errors.ErrUnsupported) {
			// Nothing is known about the expiry until the first renewal.
			return leaseStatus{id: l.id, ttl: l.clock.ttl, expiry: sent, fromDouble: true}, nil
		}
	} else {
		resp, err = send()
	}
	if err != nil {
		return leaseStatus{}, err
	}
	ttl, left := seconds(resp.GrantedTTL), seconds(resp.TTL)
	switch {
	case left < 0:
		return leaseStatus{}, rpctypes.ErrLeaseNotFound
	case left > ttl:
		// A member that is losing the leadership may report 292 years. Only a renewal tells how long it is.
		left = 0
	}
	return leaseStatus{id: l.id, ttl: ttl, expiry: sent.Add(left), fromDouble: l.isDouble(resp.ResponseHeader)}, nil
}

// revokeUnused revokes a lease that was granted in vain. If that fails, the lease expires. It has
// no keys.
func (l *lease) revokeUnused() {
	// The caller's context may have ended.
	ctx, cancel := context.WithTimeout(l.client.Ctx(), time.Second)
	defer cancel()
	_, _ = l.client.Revoke(ctx, l.id)
}

// newRenewal renews the lease every third of the session's life, so that it survives round trips of
// half a TTL. If byCalls is set, the lease joins the shared stream only after its first renewal.
func (l *lease) newRenewal(byCalls bool, answer func(sent time.Time, ttl time.Duration)) *keepalive.Renewal {
	c := keepalive.Config{
		ID: l.id, Interval: l.life() / 3, Ctx: l.ctx, Answered: answer,
		ByCalls: byCalls || l.state.conn.LeaseService() == nil, Renew: l.state.conn.KeepAliveOnce,
	}
	if l.trace != nil {
		c.Failed = func(err error) { l.trace.renewalFailed(err, l.clock.until()) }
	}
	return l.state.renewals.Lease(c)
}
