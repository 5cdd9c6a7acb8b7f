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
