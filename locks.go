package concurrency

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	v3 "go.etcd.io/etcd/client/v3"
)

// Locks hands out locks by name. It is meant to be created once and used by a whole service:
//
//	locks := concurrency.NewLocks(client)
//	defer locks.Close(ctx)
//	err := locks.Do(ctx, concurrency.Name("orders", id), work, concurrency.MaxWait(2*time.Second))
//
// A lock excludes other goroutines and other processes, including those that use a [Mutex] of this
// package or upstream's, or etcdctl lock. It is not reentrant. Goroutines that want the same name
// wait in the process, in the order of their calls, and then take their turn among the processes.
//
// Locks opens a [Session] on first use and replaces it when it is lost. The holders then lose their
// locks, and the waiters queue again. Within one Locks, a lock is never handed out while a former
// holder that would exclude it has not released, even if that holder has lost it.
//
// Concurrent calls share requests to etcd, and such a request does not carry the values of their
// contexts. A call whose context has outgoing gRPC metadata gets requests of its own.
//
// All methods may be called from any goroutine.
type Locks struct {
	sessions *keeper
	gates    gates
}

// NewLocks returns the locks of a client. It makes no request.
//
// The options apply to each of its sessions. With [WithLease], or an option that [NewSession]
// rejects, all calls return an error. When the context given with [WithContext] is done, the
// Locks closes itself; see [Locks.Close]. NewLocks panics if client or
// an option is nil.
func NewLocks(client *v3.Client, opts ...SessionOption) *Locks {
	if client == nil {
		panic("concurrency: NewLocks: nil client")
	}
	return &Locks{sessions: newKeeper(client, optionsOf(client, opts))}
}

// LockOption configures one call of [Locks.Do] or [Locks.Acquire].
type LockOption func(*lockOptions)

type lockOptions struct {
	rule    rule
	bounded bool // by maxWait
	maxWait time.Duration
	err     error
}

// MaxWait bounds the wait for other holders, but not the work. When d has passed, the call fails
// with [ErrLocked]. If d is zero or negative, it tries once. etcd gets another second to respond,
// after which the call fails with [ErrUnavailable].
func MaxWait(d time.Duration) LockOption {
	return func(o *lockOptions) { o.bounded, o.maxWait = true, min(max(d, 0), math.MaxInt64/2) }
}

// Shared asks for a read lock, which excludes everybody but other read locks. It is the same lock
// in etcd as [RWMutex.RLock].
func Shared() LockOption {
	return func(o *lockOptions) { o.setRule(readers) }
}

// Permits asks for one of n permits, so that at most n calls in all processes hold the name at a
// time. All of them should pass the same n. It is the same permit in etcd as [Semaphore.Acquire].
// The call fails if n is less than 1, or if [Shared] is given too.
func Permits(n int) LockOption {
	return func(o *lockOptions) {
		o.setRule(permits(n))
		if n < 1 {
			o.err = fmt.Errorf("the number of permits must be positive, got %d", n)
		}
	}
}

func (o *lockOptions) setRule(r rule) {
	if o.rule.kind != "" && o.rule.kind != r.kind {
		o.err = errors.New("the options Shared and Permits exclude each other")
	}
	o.rule = r
}

// Do acquires the lock with the name, calls work, and releases the lock, even if work panics. The
// context of work is canceled with ctx and with [Held.Ctx]. Do calls work at most once, and returns
//
//   - an error that wraps [ErrNotAcquired] if it has not called work, see [Locks.Acquire];
//   - an error that wraps [ErrLockLost], and the error of work, if the lock was lost meanwhile;
//   - the error of work otherwise, together with [ErrClosed] if it has failed after Close. It never
//     matches ErrNotAcquired, even if work has failed to acquire another lock.
//
// So if the work has succeeded under the lock, Do returns nil, and a slow release continues in the
// background. Do panics if work is nil.
func (l *Locks) Do(ctx context.Context, name string, work func(context.Context, *Held) error, opts ...LockOption) (err error) {
	if work == nil {
		panic("concurrency: nil function")
	}
	held, err := l.Acquire(ctx, name, opts...)
	if err != nil {
		return err
	}
	inner := newWorkContext(ctx, held.owned)
	defer func() {
		loss := inner.end(ErrLockReleased)
		if err != nil && errors.Is(loss, ErrClosed) {
			err = joinErrors(ErrClosed, err)
		}
		err = joinErrors(held.Release(context.WithoutCancel(ctx)), err)
	}()
	if err = work(inner, held); errors.Is(err, ErrNotAcquired) {
		return nestedError{err}
	}
	return err
}

// nestedError is the error of work that has failed to acquire another lock. It matches all that the
// error does except ErrNotAcquired, which would say that the work has not run.
type nestedError struct{ error }

func (e nestedError) Is(target error) bool {
	return target != ErrNotAcquired && errors.Is(e.error, target)
}

func (e nestedError) As(target any) bool { return errors.As(e.error, target) }

// Acquire waits for the lock with the name. ctx bounds only the wait. The caller has to call
// [Held.Release], also after the lock was lost. Use [Name] for names that contain user data.
//
// Every error wraps [ErrNotAcquired], and the reason:
//
//   - [ErrLocked] if others held the lock for longer than [MaxWait];
//   - [ErrUnavailable] if etcd has not responded in time;
//   - ctx.Err() if ctx is done, together with ErrUnavailable if there is no healthy session;
//   - [ErrClosed] if the Locks or its client was closed;
//   - a permanent error of etcd, such as a missing permission, or what is wrong with the name or
//     the options. The name must not be empty.
func (l *Locks) Acquire(ctx context.Context, name string, opts ...LockOption) (*Held, error) {
	checkContext(ctx)
	c := &lockCall{locks: l, name: name}
	applyOptions("Locks", &c.lockOptions, opts)
	if t := l.keeper().trace; t.tracesLocks() {
		c.trace = t.requested(LineEvent{Name: name, Ctx: ctx})
	}
	held, err := c.acquire(ctx)
	if err != nil {
		err = fmt.Errorf("%w: %.200q: %w", ErrNotAcquired, name, err)
	}
	c.report(err, func() { _ = held.Release(ctx) })
	return held, err
}

// Session returns the current session, for elections, a [MultiMutex] or keys of the program's own.
// If there is none, it waits until one is open. Do not close it. When it has ended, call Session
// again. Its errors are the reasons that [Locks.Acquire] lists.
//
// Close waits only for the locks of Do and Acquire. Stop other work on the session before closing
// the Locks, as before [Session.Close].
func (l *Locks) Session(ctx context.Context) (*Session, error) {
	checkContext(ctx)
	s, err := l.keeper().use(ctx)
	if err != nil {
		return nil, l.sessions.explain(ctx, err)
	}
	defer s.users.Done()
	s.lent.Store(true)
	return s.Session, nil
}

// Health returns nil while there is a session whose renewals succeed, for readiness checks.
// Otherwise its error wraps [ErrUnavailable] or [ErrClosed], and says what is wrong.
//
// Health does not block. It starts to open the first session if no other call has, and reports an
// error until that is open. It recovers without any other call.
func (l *Locks) Health() error { return l.keeper().health() }

// Close rejects new callers, fails those that wait, and cancels the contexts of the holders with
// the cause [ErrClosed]. It waits until they have released their locks, and then revokes the lease.
//
// Half a second after ctx is done, Close returns ctx.Err() and continues in the background: holders
// keep their locks until they release them or the client is closed. Close may be called more than
// once, but not by a holder.
func (l *Locks) Close(ctx context.Context) error {
	checkContext(ctx)
	return l.keeper().close(ctx)
}

func (l *Locks) keeper() *keeper {
	if l.sessions == nil {
		panic("concurrency: use of uninitialized Locks; create it with NewLocks")
	}
	return l.sessions
}
