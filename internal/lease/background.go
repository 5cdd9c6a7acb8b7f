package lease

import (
	"context"
	"sync"
	"time"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/retry"
)

// background is the work that [Lease.Go] has started.
type background struct {
	running sync.WaitGroup
	refused bool            // no more work may start
	ctx     context.Context // of the work; nil until it is needed
	cancel  context.CancelFunc

	unfinished []Remainder     // these wait for [Lease.finishLater]
	late       context.Context // of the remainders; nil before finishLater
	cancelLate context.CancelFunc
}

// A Remainder is the part of some work that has to be done even after Close; see [Lease.finishLater]. It calls no hook, and
// returns false if ctx has cut it short.
type Remainder = func(ctx context.Context) (done bool)

func (b *background) init() {
	if b.ctx == nil {
		b.ctx, b.cancel = context.WithCancel(context.Background())
	}
}

// Go runs work on a goroutine, and closes the channel when work has returned. If the session is closed and refuses
// work, it only closes the channel.
//
// The work outlives the session, because keys that are left behind block others for as long as the lease lives. Its
// context is canceled only when the session is closed, as close.go describes, or when the client is closed.
//
// If the work is refused or canceled, its remainders are left to [Lease.finishLater].
func (l *Lease) Go(work func(ctx context.Context), rest ...Remainder) <-chan struct{} {
	done := make(chan struct{})
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.background.refused {
		l.leaveLocked(rest)
		close(done)
		return done
	}

	l.background.init()
	l.beginUseLocked()
	l.background.running.Go(func() {
		defer close(done)
		defer l.EndUse()
		ctx, cancel := contexts.Join(l.Conn().Ctx(), l.background.ctx)
		defer cancel()
		work(ctx)
		if ctx.Err() != nil {
			l.AfterClose(rest...)
		}
	})
	return done
}

// AfterClose leaves remainders to [Lease.finishLater]. They are kept until then, so the session has to have ended.
func (l *Lease) AfterClose(rest ...Remainder) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.leaveLocked(rest)
}

// finishLater lets the remainders of the work run, now and from now on, unless the lease is gone.
//
// A lease doesn't expire while etcd is down, and gets a new TTL when etcd is back. The keys of released locks would block
// others for that long. A revocation would free them too, but also the keys that were held at Close, and anybody can read the
// lease from such a key and continue with it. A disclosed lease is left alone, and [Lease.Disclose] stops the remainders.
func (l *Lease) finishLater() {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := &l.background
	if b.late == nil {
		b.late, b.cancelLate = context.WithCancel(context.Background())
	}
	if l.Gone() || l.Disclosed() {
		b.cancelLate()
	}
	l.leaveLocked(b.unfinished)
	b.unfinished = nil
}

// leaveLocked starts the remainders, or keeps them until finishLater is called.
func (l *Lease) leaveLocked(rest []Remainder) {
	switch b := &l.background; {
	case b.late == nil:
		b.unfinished = append(b.unfinished, rest...)
	case b.late.Err() == nil && l.Conn().Ctx().Err() == nil:
		for _, r := range rest {
			go l.finish(b.late, r)
		}
	}
}

// finish calls r once etcd responds, until r is done, the lease is gone, ctx is done or the client is closed.
func (l *Lease) finish(ctx context.Context, r Remainder) {
	ctx, stop := contexts.Join(ctx, l.Conn().Ctx())
	defer stop()
	readCtx := contexts.WithValuesOf(ctx, l.parent) // the values of Config.Ctx may include the program's credentials

	// Wait for etcd with a read. A write could be held up in a frozen member, and be applied after Disclose. The read also
	// ends the loop once the lease has expired, in case only writes fail.
	for done := false; !done; {
		status, err := retry.Call(readCtx, l.shared.Policy(l.FailoverTimeout(), nil), l.timeToLive)
		if err != nil || status.fromDouble {
			return
		}
		bound, cancel := contexts.WithTimeout(ctx, l.TTL())
		done = r(bound)
		cancel()
	}
}

// refuseWork makes [Lease.Go] start no more work. What is running goes on.
func (l *Lease) refuseWork() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.background.refused = true
}

// cancelWork is like refuseWork, but also cancels what is running.
func (l *Lease) cancelWork() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.background.init()
	l.background.refused = true
	l.background.cancel()
}

// cancelWorkAfter lets work start and run for the duration d. Its timer must not refer to l, which has the program's context.
func (l *Lease) cancelWorkAfter(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.background.init()
	time.AfterFunc(d, l.background.cancel)
}

// awaitWork waits for the work that cancelWork has canceled.
func (l *Lease) awaitWork() { l.background.running.Wait() }

// BeginUse records a user of the lease: the open session, a call of a lock, or background work. While
// there is one, closing the client ends the session at once.
//
// For that, the client's context has to refer to the Lease. Without a user it doesn't, so the Lease can be
// collected: etcd's own services open a session for each request, orphan it and forget it.
func (l *Lease) BeginUse() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.beginUseLocked()
}

func (l *Lease) beginUseLocked() {
	l.users++
	if l.users == 1 {
		l.detach = context.AfterFunc(l.Conn().Ctx(), func() { l.end(clientClosed) })
	}
}

// EndUse undoes one call of BeginUse.
func (l *Lease) EndUse() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.users--
	if l.users == 0 {
		l.detach()
		if l.idle != nil {
			close(l.idle)
			l.idle = nil
		}
	}
}

// awaitUnused waits up to the timeout until the lease has no user.
func (l *Lease) awaitUnused(timeout time.Duration) {
	l.mu.Lock()
	if l.users > 0 && l.idle == nil {
		l.idle = make(chan struct{})
	}
	idle := l.idle
	l.mu.Unlock()
	if idle == nil {
		return
	}
	select {
	case <-idle:
	case <-time.After(timeout):
	}
}
