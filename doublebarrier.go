package concurrency

import (
	"context"
	"fmt"

	"example.com/etcd/concurrency/internal/barrier"
	"example.com/etcd/concurrency/internal/contexts"
)

// DoubleBarrier lets n participants begin together and end together, any number of times. If more
// enter, the first n begin, and the others wait for the next round.
//
// Each participant needs its own session, and all the same n. One whose session ends does not count
// in Enter, and is not waited for in Leave. The keys are below name + "/", and not compatible with
// etcd's recipes.
//
// A round can begin short of a participant. One that has crashed counts until its lease expires, even
// if it has entered again on a new session. One whose Enter fails just as the round begins may count too.
type DoubleBarrier struct{ core barrier.Double }

// NewDoubleBarrier returns a handle of the double barrier for n participants. It panics if n is less
// than 1. From 128 participants on (the servers' --max-txn-ops), a round may begin with one that
// gives up or dies at that moment.
func NewDoubleBarrier(s *Session, name string, n int) *DoubleBarrier {
	if n < 1 {
		panic(fmt.Sprintf("concurrency: NewDoubleBarrier: n must be positive, got %d", n))
	}
	return &DoubleBarrier{barrier.NewDouble(s.engine(), name, n)}
}

// Enter waits until n participants have called it. It returns [ErrHeld] from the handle's last Enter
// until Leave has returned nil or [ErrSessionExpired]. Otherwise it fails as [Mutex.Lock] does, and
// the participant no longer counts.
func (d *DoubleBarrier) Enter(ctx context.Context) error {
	contexts.MustExist(ctx)
	return d.core.Enter(ctx)
}

// Leave waits until all participants inside have left or died. It returns nil at once if this handle
// is not inside.
//
// After ctx.Err() the participant has left, and Leave may be called again to continue the wait.
// [ErrSessionExpired] means that its key was gone, so the others took it for dead. Leave also returns
// permanent errors of etcd.
func (d *DoubleBarrier) Leave(ctx context.Context) error {
	contexts.MustExist(ctx)
	return d.core.Leave(ctx)
}
