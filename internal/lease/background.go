package lease

import (
	"context"
	"sync"
	"time"

	"example.com/etcd/concurrency/internal/contexts"
)

// background is the work that [Lease.Go] has started.
type background struct {
	running sync.WaitGroup
	closed  bool            // no more work may start
	ctx     context.Context // of the work; nil until it is needed
	cancel  context.CancelFunc
}

func (b *background) init() {
	if b.ctx == nil {
		b.ctx, b.cancel = context.WithCancel(context.Background())
	}
}

// Go runs work on a goroutine for which [Lease.Close] waits, and closes the channel when
// work has returned. Once Close has stopped the work, it only closes the channel.
//
// The context of work is canceled only after Close, see [Lease.limitWork], or when the client is closed. Keys
// that are left behind block others for as long as the lease lives.
func (l *Lease) Go(work func(ctx context.Context)) <-chan struct{} {
	done := make(chan struct{})
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.background.closed {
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
	})
	return done
}

// limitWork decides what runs after Close, and reports whether it has canceled the work. Nothing runs if a revocation
// deletes the keys, or if another client may continue with them, because a retry could then hit its ticket. Otherwise
// the work goes on for a TTL at most, by which time the lease has expired, unless etcd was down.
func (l *Lease) limitWork(revokes bool) (canceled bool) {
	canceled = revokes || l.MayBeHandedOn()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.background.init()
	if canceled {
		l.background.closed = true
		l.background.cancel()
	} else {
		time.AfterFunc(l.TTL(), l.background.cancel)
	}
	return canceled
}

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
	if l.users++; l.users == 1 {
		l.detach = context.AfterFunc(l.Conn().Ctx(), func() { l.end(clientClosed) })
	}
}

// EndUse undoes one call of BeginUse.
func (l *Lease) EndUse() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.users--; l.users == 0 {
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
