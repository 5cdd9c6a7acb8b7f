package concurrency

import (
	"context"
	"errors"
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
// Code that uses a lease calls loss before an acquisition and after a failed call. Work that
// continues after such a call has returned runs with background.
type lease struct {
	client *v3.Client
	id     v3.LeaseID
	parent context.Context // given with WithContext, or the client's without its end
	since  int64           // the store's revision when an existing lease was taken over; 0 if it was granted

	keepStreams bool // beyond the end of the session, see [clientState.keepStreams]

	sessionState
	caller  retry.Caller // canceled with lost
	clock   clock
	renewal *keepalive.Renewal
	state   *clientState
	kept    watch.Kept
	trace   *tracing
	revoked atomic.Bool // a server has reported that the lease does not exist

	mu sync.Mutex // held while the session ends, and guards tasks; never held across a call
	tasks
}

// tasks is what is in progress on a lease.
type tasks struct {
	work     sync.WaitGroup  // in the background
	closed   bool            // no background work may be started any more
	workCtx  context.Context // of that work; nil before the first
	stopWork context.CancelFunc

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

// endReason is a way in which a session ends. In each of them, first Ctx ends, then Done is closed,
// and the lease is not renewed any more. The first one determines the cause of Ctx. A later one may
// still end lost.
//
//	what happens                 cause of Ctx       lost      Close after that
//	Orphan, client.Lease.Close   context.Canceled   lives on  revokes
//	the given context ends       its cause          lives on  returns its error
//	Close                        context.Canceled   ends      revokes
//	the client is closed         ErrClientClosed    ends      returns context.Canceled
//	the deadline passes          ErrDeadline        ends      revokes, because the lease may still live
//	a server reports it is gone  ErrLeaseGone       ends      has nothing to do
//
// Requests, waits and cleanups run until lost is canceled. Then requests are canceled, waits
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

	keepAliveClosed = endReason{cause: ErrLeaseGone, lost: true} // by a [testDouble]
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
	if e == clientClosed {
		l.state.closed.Store(true)
	}
	if l.keepStreams && e != clientClosed {
		l.state.keepStreams()
	}
	l.renewal.Stop()
	l.clock.stop()
	select {
	case <-l.done:
	default:
		close(l.done)
		l.trace.ended(context.Cause(l.ctx))
	}
	if e.lost {
		l.trace.endHolds(e.cause, 0)
	} else {
		l.trace.endHolds(context.Cause(l.ctx), l.clock.ttl)
	}
}

// expire ends the session if the deadline has passed or the client was closed. It makes no call and
// does not block.
func (l *lease) expire() {
	switch {
	// The end of the client is checked first, because it is no loss.
	case l.client.Ctx().Err() != nil && l.lost.Err() == nil:
		l.finish(clientClosed)
	case l.clock.passed():
		l.finish(expired)
	}
}

// use lets the end of the client end the session, until unuse. The client's context holds a
// reference to the lease for that, so it must not last longer than necessary: etcd's own services
// open a session for each call, orphan it and forget it.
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

// loss returns the error with which calls fail because the lease can't be used any more, or nil. It
// looks at the clock, because a timer may be late. Once it has returned an error, later responses
// to renewals don't change that.
func (l *lease) loss() error {
	l.expire()
	switch {
	case l.client.Ctx().Err() != nil:
		return context.Canceled
	case l.lost.Err() == nil:
		return nil
	case context.Cause(l.lost) == ErrClientClosed: // the owner of a borrowed connection
		return context.Canceled
	}
	return ErrSessionExpired // bare, and not the cause of lost, see ErrSessionExpired
}

// answered records the response to a renewal that was sent at the given time.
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

// patience is how long a request may take to reach a responsive member. It is the TTL, capped at
// one minute.
func (l *lease) patience() time.Duration { return min(l.clock.ttl, defaultPatience) }

// life is how long the session lives after a renewal. It has a minimum, so that a margin that
// leaves next to nothing does not flood the servers with renewals.
func (l *lease) life() time.Duration { return max(l.clock.ttl-l.clock.margin, keepalive.MinPause) }

// revoke ends everything that runs on the lease and revokes it. ctx bounds only the revocation,
// because what runs ends by itself.
func (l *lease) revoke(ctx context.Context) error {
	defer l.trace.wait() // no hook is called after Close
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	// The session owns nothing from here on, so others may acquire its locks.
	l.finish(closed)
	if l.stopWork != nil {
		l.stopWork()
	}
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

// background runs work on a goroutine for which [Session.Close] waits, and closes the channel when
// work has returned. After Close it only closes the channel.
//
// The context of work is canceled only when the session or the client is closed, because keys that
// are left behind block others for as long as the lease lives.
func (l *lease) background(work func(ctx context.Context)) <-chan struct{} {
	done := make(chan struct{})
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		close(done)
		return done
	}
	if l.workCtx == nil {
		l.workCtx, l.stopWork = context.WithCancel(context.Background())
	}
	l.work.Go(func() {
		defer close(done)
		l.use()
		defer l.unuse()
		ctx, cancel := retry.Join(l.client.Ctx(), l.workCtx)
		defer cancel()
		work(ctx)
	})
	return done
}
