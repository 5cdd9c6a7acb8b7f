package lease

import (
	"context"
	"time"
)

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
