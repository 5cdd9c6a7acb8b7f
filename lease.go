package concurrency

import (
	"context"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/keepalive"
	"example.com/etcd/concurrency/internal/retry"
	"example.com/etcd/concurrency/internal/watch"
)

// lease is a lease that a session keeps alive. All copies of a Session share it.
//
// Code that uses a lease calls loss before an acquisition and after a failed call. Work that continues after
// such a call has returned runs with background.
type lease struct {
	client *v3.Client
	id     v3.LeaseID
	parent context.Context // given with WithContext, or the client's without its end
	since  int64           // the store's revision when an existing lease was taken over; 0 if it was granted

	sessionState
	caller  retry.Caller // canceled with lost
	clock   clock
	renewal *keepalive.Renewal
	slots   *slots // shared by all sessions on the lease
	late    lateJoins
	state   *clientState
	kept    watch.Kept
	trace   *tracing
	revoked atomic.Bool // a server has reported that the lease does not exist

	mu sync.Mutex // held while the session ends, and guards tasks; never held across a call
	tasks
}

// tasks is what is under way on a lease.
type tasks struct {
	work   sync.WaitGroup // in the background
	closed bool           // no background work may be started any more

	users  int         // the open session, calls and background work
	detach func() bool // stops waiting for the end of the client
}

// sessionState holds the two contexts of a session and its Done channel. They differ only for an orphaned
// session and one whose parent context has ended, see [endReason].
type sessionState struct {
	ctx  context.Context // ends with the session; its Err looks at the clock
	end  context.CancelCauseFunc
	done chan struct{} // closed after ctx has ended

	lost    context.Context // ends when the lease can no longer be used
	setLost context.CancelCauseFunc
}

// endReason is a way in which a session ends. In each of them, first Ctx ends, then Done is closed, and the
// lease is not renewed any more. The first one determines the cause of Ctx. A later one may still end lost.
//
//	what happens                 cause of Ctx       lost      Close after that
//	Orphan                       context.Canceled   lives on  revokes
//	the given context ends       its cause          lives on  returns its error
//	Close                        context.Canceled   ends      revokes
//	the client is closed         ErrClientClosed    ends      returns context.Canceled
//	the deadline passes          ErrDeadline        ends      revokes, because the lease may still live
//	a server reports it is gone  ErrLeaseGone       ends      has nothing to do
//
// While lost lives, so do calls, waits and clean-ups on the lease. When it ends, calls are cancelled, waits
// return the error of [lease.loss], and clean-ups stop because the keys are deleted with the lease.
type endReason struct {
	cause error
	lost  bool
	gone  bool // the server does not have the lease
}

var (
	orphaned     = endReason{cause: context.Canceled}
	contextEnded = endReason{} // Ctx has ended already, because it is derived from that context
	closed       = endReason{cause: context.Canceled, lost: true}
	clientClosed = endReason{cause: ErrClientClosed, lost: true}
	expired      = endReason{cause: ErrDeadline, lost: true}
	leaseGone    = endReason{cause: ErrLeaseGone, lost: true, gone: true}
)

// finish ends the session. When it returns, Ctx has ended and Done is closed.
func (l *lease) finish(e endReason) {
	l.mu.Lock()
	defer l.mu.Unlock()
	// Ctx ends first, so that it has ended for everybody who sees Done closed or lost ended.
	l.end(e.cause)
	if e.gone {
		l.revoked.Store(true)
	}
	if e.lost {
		l.setLost(e.cause)
		l.caller.Cancel()
	}
	if e.cause == ErrClientClosed && l.slots != nil {
		l.slots.closed.Store(true)
	}
	l.renewal.Stop()
	l.clock.stop()
	select {
	case <-l.done:
	default:
		close(l.done)
		l.trace.ended(context.Cause(l.ctx))
	}
	if e.lost && l.trace != nil {
		l.slots.traceLost(e.cause)
	}
}

// expire ends the session if the deadline has passed or the client was closed. It makes no call and does not
// block.
func (l *lease) expire() {
	switch {
	// The end of the client is checked first, because it is no loss.
	case l.client.Ctx().Err() != nil && l.lost.Err() == nil:
		l.finish(clientClosed)
	case l.clock.passed():
		l.finish(expired)
	}
}

// use lets the end of the client end the session, until unuse. The client's context holds a reference to the
// lease for that, so it must not last longer than necessary: etcd's own services open a session for each
// call, orphan it and forget it.
func (l *lease) use() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.users++; l.users == 1 {
		l.detach = context.AfterFunc(l.client.Ctx(), func() { l.finish(clientClosed) })
	}
}

// unuse takes back one use.
func (l *lease) unuse() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.users--; l.users == 0 {
		l.detach()
	}
}

// leaseNotFound ends the session after a server has reported that the lease does not exist.
//
// A member that was cut off may report that of a lease that it does not know yet. The session then ends
// needlessly, which is safe. If the deadline has passed too, that is the cause.
func (l *lease) leaseNotFound() {
	l.expire()
	l.finish(leaseGone)
}

// loss returns the error with which calls fail because the lease can't be used any more, or nil. It looks at
// the clock, because a timer may be late. Once it has returned an error, later answers to renewals don't
// change that.
func (l *lease) loss() error {
	l.expire()
	switch {
	case l.client.Ctx().Err() != nil:
		return context.Canceled
	case l.lost.Err() != nil:
		return ErrSessionExpired // bare, and not the cause of lost, see ErrSessionExpired
	}
	return nil
}

// answered records the answer to a renewal that was sent at the given time.
func (l *lease) answered(sent time.Time, ttl time.Duration) {
	if ttl <= 0 { // the server does not have the lease
		l.leaseNotFound()
		return
	}
	l.clock.extend(sent, ttl)
	l.trace.renewed(sent, l.clock.until())
}

// watch watches a key, see [watch.Watches.Watch].
func (l *lease) watch(ctx context.Context, key string, from int64, opts ...v3.OpOption) *watch.Watcher {
	return l.state.watches.Watch(ctx, l.patience(), key, from, opts...)
}

// patience is that of all calls on the lease, see [retry.Call]. Within the TTL they have to reach a member that
// answers, and nobody should have to wait for minutes because the TTL is long.
func (l *lease) patience() time.Duration { return min(l.clock.ttl, defaultPatience) }

// life is how long the session lives after a renewal. It has a minimum, so that a margin that leaves next to
// nothing does not flood the servers with renewals.
func (l *lease) life() time.Duration { return max(l.clock.ttl-l.clock.margin, keepalive.MinPause) }

// revoke ends everything that runs on the lease and revokes it. ctx bounds only the revocation, because what
// runs ends by itself.
func (l *lease) revoke(ctx context.Context) error {
	defer l.trace.wait() // no hook is called after Close
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	// The session owns nothing from here on, so others may acquire its locks.
	l.finish(closed)
	l.renewal.Wait()
	l.work.Wait()
	l.kept.Close()
	if l.revoked.Load() {
		return nil
	}
	// The lease may have expired a moment ago by this clock, but only the server's counts.
	bound, cancel := context.WithTimeout(ctx, max(l.clock.left(), time.Second))
	defer cancel()
	bound, stop := retry.Join(bound, l.parent)
	defer stop()
	bound, stop = retry.UntilClosed(bound, l.client)
	defer stop()
	_, err := retry.Call(bound, l.state.caller(l.patience(), l.trace), func(ctx context.Context) (*v3.LeaseRevokeResponse, error) {
		return l.state.conn.Lease().Revoke(ctx, l.id)
	})
	switch {
	case err == nil, errors.Is(err, rpctypes.ErrLeaseNotFound): // an earlier call may have revoked it
		l.revoked.Store(true)
		return nil
	case ctx.Err() != nil:
		return ctx.Err()
	case l.parent.Err() != nil:
		return l.parent.Err()
	}
	return err
}

// background runs work on a goroutine for which [Session.Close] waits, and closes the channel when work has
// returned. After Close it only closes the channel.
//
// The context of work ends with lost and not with the session, because keys that are left behind block others
// for as long as the lease lives.
func (l *lease) background(work func(ctx context.Context)) <-chan struct{} {
	done := make(chan struct{})
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		close(done)
		return done
	}
	l.work.Go(func() {
		defer close(done)
		l.use()
		defer l.unuse()
		ctx, cancel := retry.Join(l.client.Ctx(), l.lost)
		defer cancel()
		work(ctx)
	})
	return done
}

// clock keeps the deadline of a session, which lies the margin before the earliest expiry of its lease. The
// servers count the TTL from a later moment than extend does, so the lease lives at least as long if all
// clocks run at about the same rate.
type clock struct {
	ttl, margin time.Duration // ttl as granted

	mu       sync.Mutex // guards the fields below
	deadline time.Time
	timer    *time.Timer // fires at the deadline; nil while the session is being opened
	stopped  bool        // the session has ended
}

// start calls expire at the deadline, which may be extended until then.
func (c *clock) start(expire func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.stopped {
		c.timer = time.AfterFunc(time.Until(c.deadline), expire)
	}
}

// extend moves the deadline after a renewal that was sent at the given time was answered. Once the session is
// open, a deadline that has passed stays, because somebody may have seen that the session has ended.
func (c *clock) extend(sent time.Time, ttl time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	deadline := sent.Add(ttl - c.margin)
	if c.stopped || !deadline.After(c.deadline) {
		return
	}
	if c.timer != nil {
		if !time.Now().Before(c.deadline) {
			return
		}
		c.timer.Reset(time.Until(deadline))
	}
	c.deadline = deadline
}

// passed reports whether an open session has reached its deadline.
func (c *clock) passed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.timer != nil && !c.stopped && !time.Now().Before(c.deadline)
}

// stop is called when the session has ended. The deadline has no meaning then.
func (c *clock) stop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopped = true
	if c.timer != nil {
		c.timer.Stop()
	}
}

// until returns the deadline.
func (c *clock) until() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.deadline
}

// left is the remaining life of the lease itself.
func (c *clock) left() time.Duration { return time.Until(c.until()) + c.margin }

// clockContext is a context whose Err checks the deadline first, and with it context.Cause. After a process
// was paused, the timer that ends the context may not have run yet. Contexts derived from it end when the
// timer has run.
type clockContext struct {
	context.Context
	check func()
}

// Err implements [context.Context].
func (c *clockContext) Err() error {
	if err := c.Context.Err(); err != nil {
		return err
	}
	c.check()
	return c.Context.Err()
}

func seconds(n int64) time.Duration { return time.Duration(n) * time.Second }

// openLease has a lease granted or takes over the one in o, and keeps it alive.
func openLease(ctx context.Context, client *v3.Client, o sessionOptions) (*lease, error) {
	asked := seconds(min(int64(o.ttl), math.MaxInt32)) // bounded, so that it can't overflow
	if o.margin < 0 || o.leaseID == v3.NoLease && o.margin >= asked {
		return nil, marginError(o.margin, asked)
	}
	// Everything that finish uses is set before the first renewal, whose answer may end the session.
	l := &lease{client: client, state: stateOf(client), id: o.leaseID, parent: o.ctx, trace: newTracing(o.trace, o.leaseID)}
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
	if err := l.open(ctx, int64(o.ttl), asked); err != nil {
		l.end(err)
		return nil, err
	}
	l.clock.start(l.expire)
	l.use()
	// If o.ctx ends, only l.ctx has ended so far. o.ctx may be derived from the client's context.
	context.AfterFunc(l.ctx, func() {
		if client.Ctx().Err() != nil {
			l.finish(clientClosed)
		}
		l.finish(contextEnded)
		l.unuse()
	})
	return l, nil
}

// open has a lease granted, or takes over the given one, and starts its renewals. If that fails, it revokes
// only a lease that was granted.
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
	if err = l.keepAlive(ctx, began, given); err == nil {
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
	if !l.revoked.Load() {
		l.revokeUnused()
	}
	return err
}

// setID sets what depends on the ID, which a lease gets only when it is granted.
func (l *lease) setID() {
	l.slots = l.state.slotsOf(l.id)
	if l.trace != nil {
		l.trace.lease = l.id
	}
}

// keepAlive starts the renewals of a lease for which the servers were asked at the time began.
func (l *lease) keepAlive(ctx context.Context, began time.Time, given bool) (err error) {
	took := time.Since(began)
	alive := make(chan struct{}) // closed when the answer to a renewal has left the session some life
	setAlive := sync.OnceFunc(func() { close(alive) })
	l.renewal = l.newRenewal(given, func(sent time.Time, ttl time.Duration) {
		l.answered(sent, ttl)
		if time.Now().Before(l.clock.until()) {
			setAlive()
		}
	})
	if given {
		l.renewal.Start(began) // less than a third of its life may be left
		if l.since, err = awaitAnswer(ctx, l, l.clock.ttl, "reported its revision", l.revision); err != nil {
			return err
		}
	} else {
		l.renewal.Start(began.Add(retry.Spread(l.renewal.Interval)))
	}
	// Once renewals are under way every third of a life, each answer may take longer than that. Only the
	// first must come before the deadline. It may take as long as the answer about the lease did.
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
}

// awaitAnswer makes a call for which NewSession waits, and explains if no server has answered in time. If ctx
// has ended, the caller returns the error of ctx instead.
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
		return leaseStatus{id: resp.ID, ttl: seconds(resp.TTL), expiry: sent.Add(seconds(resp.TTL))}, nil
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

// revision returns a revision of the store that is at least that of the newest key on the lease. The header
// of TimeToLive is not enough, because the member may not have applied the newest writes yet. The nested
// transaction is empty, so it changes nothing and needs no permission, but goes through the log like a write.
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
	resp, err := l.state.conn.Lease().TimeToLive(ctx, l.id)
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
	return leaseStatus{id: l.id, ttl: ttl, expiry: sent.Add(left)}, nil
}

// revokeUnused revokes a lease that was granted in vain. If that fails, the lease expires. It has no keys.
func (l *lease) revokeUnused() {
	// The caller's context may have ended.
	ctx, cancel := context.WithTimeout(l.client.Ctx(), time.Second)
	defer cancel()
	_, _ = l.client.Revoke(ctx, l.id)
}

// newRenewal renews the lease every third of the session's life, so that it survives round trips of half a
// TTL.
//
// A given lease is renewed by calls until one of them is answered. It may have expired, and a server answers
// such a renewal only after it has revoked the lease, which may take half a second. On a stream the renewals
// of other leases would wait behind it (Renew in server/lease/lessor.go).
func (l *lease) newRenewal(given bool, answer func(sent time.Time, ttl time.Duration)) *keepalive.Renewal {
	c := keepalive.Config{
		ID: l.id, Interval: l.life() / 3, Ctx: l.ctx, Answered: answer,
		ByCalls: given || l.state.conn.LeaseService() == nil,
	}
	if l.trace != nil {
		c.Failed = func(err error) { l.trace.renewalFailed(err, l.clock.until()) }
	}
	return l.state.renewals.Lease(c)
}
