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
	refused bool            // no more work may start
	ctx     context.Context // of the work; nil until it is needed
	cancel  context.CancelFunc
}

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
func (l *Lease) Go(work func(ctx context.Context)) <-chan struct{} {
	done := make(chan struct{})
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.background.refused {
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

// inUse reports whether the lease has a user; see [Lease.BeginUse].
func (l *Lease) inUse() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.users > 0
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
