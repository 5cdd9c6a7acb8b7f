package concurrency

import (
	"context"
	"runtime"
	"strings"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	v3 "go.etcd.io/etcd/client/v3"
)

// ownership is what the handles of locks and elections have in common: what a handle holds, and the
// context that is canceled with it. The rules for several handles of one session are in [slot].
type ownership struct {
	queue     queue
	released  error // the cause of the context after a release
	exclusive bool  // a lock is held by one goroutine, see [ownership.take]; only for types that upstream does not have

	mu sync.Mutex // guards the fields below; never held across a request

	// held outlives the ownership: a lost lock stays here until Unlock, so that Unlock has a key to delete. To ask
	// whether the lock is still owned, call owns.
	held      *hold
	holder    string // the goroutine that has acquired it; only if exclusive
	lastRev   int64  // of the latest hold, even after it has ended
	header    *pb.ResponseHeader
	ctx       context.Context // ends with the ownership by held; nil until somebody asks for it
	owned     *ownedContext   // is ctx, until that has ended
	releasing bool            // a release of held has begun
	busy      bool            // a Do or Lead is in progress
}

// resume makes the handle own by a ticket that its lease had before, unless key or rev is missing.
func (o *ownership) resume(key string, rev int64) {
	if key == "" || rev == 0 {
		return
	}
	o.held, o.lastRev = o.queue.slots().claim(ticket{key, rev}), rev
}

// lock acquires the lock in the queue q for a plain call. An [RWMutex] has one queue for writing
// and another one for reading.
func (o *ownership) lock(ctx context.Context, q queue, txn join) error {
	_, err := o.acquire(ctx, &acquisition{queue: q, txn: txn, plain: true, trace: q.traceRequested(ctx, false)})
	return err
}

// acquire runs the acquisition, stores its hold and reports the result; see [acquisition.run].
func (o *ownership) acquire(ctx context.Context, a *acquisition) (h *hold, err error) {
	before, _ := o.state()
	err = a.run(ctx, func(v view) (err error) {
		h, err = o.take(a, v)
		return err
	})
	// Another session owns, or the key is gone. So the handle has lost what it held before the call,
	// but not what another call has acquired since. Other errors prove nothing.
	if (err == ErrLocked || err == ErrSessionExpired) && before != nil && before.key == a.txn.key {
		o.lose(ctx, before)
	}
	switch {
	case err == context.Canceled && context.Cause(ctx) == errResigned:
		err = ErrSessionExpired
	case o.exclusive:
		err = a.explainSize(leaseExpired(err))
	}
	a.report(err, func() {
		bound, cancel := lingering(ctx)
		defer cancel()
		_, _ = a.release(bound, h, oneHold)
	})
	return h, err
}

// take makes the handle hold the ticket of the view.
//
// A goroutine may acquire again what it holds by an exclusive handle, and releases it once. Another
// goroutine gets [ErrHeld]: it would otherwise work as if it had a lock of its own, which the first
// release takes away.
func (o *ownership) take(a *acquisition, v view) (*hold, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	caller := ""
	if o.exclusive {
		caller = goroutineID()
	}
	if o.holder != caller && o.owns(o.held) && o.held.ticket == v.mine {
		return nil, ErrHeld
	}
	h, err := a.hold(v, o.held)
	if err != nil {
		return nil, err
	}
	o.replace(h)
	o.holder, o.header, o.lastRev = caller, v.header, h.rev
	return h, nil
}

// goroutineID identifies the calling goroutine, which only stack traces show. Released versions
// promise both that a goroutine may acquire its handle again and that others get [ErrHeld], and
// nothing else tells the two apart. Build nothing new on it.
func goroutineID() string {
	var buf [32]byte
	text := string(buf[:runtime.Stack(buf[:], false)])
	id, _, _ := strings.Cut(strings.TrimPrefix(text, "goroutine "), " ")
	return id
}

// release cancels the context of held and then releases it, see [queue.release].
func (o *ownership) release(ctx context.Context, held *hold, kind releaseKind) (*pb.ResponseHeader, error) {
	checkContext(ctx)
	o.endContext(held)
	header, err := o.queue.release(ctx, held, kind)
	// After another error the handle keeps the hold, so that the release can be retried.
	if err == nil || err == ErrSessionExpired {
		o.drop(held)
	}
	return header, err
}

// unlock releases what the handle holds in the queue q. It returns nil if the lock was lost.
func (o *ownership) unlock(ctx context.Context, q queue) error {
	held, _ := o.state()
	if held == nil || held.key != q.key() {
		return ErrLockReleased
	}
	_, err := o.release(ctx, held, oneHold)
	if err == ErrSessionExpired {
		return nil
	}
	return err
}

// lose is called when the ticket of held was found deleted.
func (o *ownership) lose(ctx context.Context, held *hold) {
	q := o.queue
	q.slots().forget(held.grant)
	o.drop(held)
	if q.lease().trace != nil {
		q.slots().traceLost(held.grant, q.verifiedLossCause(ctx))
	}
}

// drop forgets held, for which there is nothing to release any more. A newer hold stays.
func (o *ownership) drop(held *hold) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.held == held {
		o.replace(nil)
	}
}

// replace sets the hold. The caller has mu.
func (o *ownership) replace(held *hold) {
	// The context of the former grant has been given out, and has to end.
	if o.ctx != nil && (held == nil || o.owned == nil || o.held.grant != held.grant) {
		o.cancel(o.queue.lossCause())
		o.ctx = nil
	}
	o.held, o.releasing = held, false
}

// state returns what the handle holds, lost or not, and the latest header.
func (o *ownership) state() (*hold, *pb.ResponseHeader) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.held, o.header
}

// owns reports whether the handle owns by held, as far as this process knows.
func (o *ownership) owns(held *hold) bool {
	if held == nil || held.over.Load() {
		return false
	}
	l := o.queue.lease()
	l.expire()
	// A closed client loses nothing: the key still exists.
	cause := context.Cause(l.lost)
	return cause == nil || cause == ErrClientClosed
}

// ticket returns the ticket by which the handle owns, or none.
func (o *ownership) ticket() ticket {
	if held, _ := o.state(); o.owns(held) {
		return held.ticket
	}
	return ticket{}
}

// isOwner returns a comparison that is true only while the handle owns by the ticket that it has now.
func (o *ownership) isOwner() v3.Cmp {
	if held := o.ticket(); held != (ticket{}) {
		return held.exists()
	}
	return o.queue.neverOwner()
}

// context returns a context that is canceled with the ownership.
func (o *ownership) context() context.Context {
	o.queue.mustInit()
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case o.held == nil || o.releasing:
		return ended(o.released)
	case o.ctx == nil && o.held.over.Load():
		o.ctx = ended(o.queue.lossCause())
	case o.ctx == nil:
		o.owned = o.queue.follow(o.held.grant, o.header.GetRevision())
		o.ctx = o.owned
	}
	return o.ctx
}

// endContext ends the context of held before its release.
func (o *ownership) endContext(held *hold) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.held != held {
		return
	}
	o.cancel(o.released)
	o.releasing = true
}

// cancel ends the context that was given out, if there is one. The caller has mu.
func (o *ownership) cancel(cause error) {
	if o.owned != nil {
		o.owned.end(cause)
		o.owned = nil
	}
}
