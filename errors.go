package concurrency

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/retry"
	"example.com/etcd/concurrency/internal/txn"
)

var (
	// ErrLocked is returned by [Mutex.TryLock] when another session holds the lock or waits for it.
	// The errors of [Locks] wrap it when others have held the lock for longer than [MaxWait].
	ErrLocked = errors.New("mutex: Locked by another session")

	// ErrSessionExpired is returned by [Mutex.Lock], [Mutex.TryLock], [Election.Campaign] and similar methods
	// when their key in etcd is gone: the lease was lost or revoked, or somebody deleted the key. It is
	// returned bare. The causes of contexts wrap it and say which of these has happened: [ErrDeadline],
	// [ErrLeaseGone], [ErrKeyDeleted]. If [Session.Ctx] has not ended, only the key is gone, and the session
	// can still be used.
	ErrSessionExpired = errors.New("mutex: session is expired")

	// ErrDeadline is the cause of [Session.Ctx] when no renewal was confirmed in time. The lease may live a
	// moment longer. It wraps [ErrSessionExpired].
	ErrDeadline = fmt.Errorf("%w: no renewal was answered before the deadline", ErrSessionExpired)

	// ErrLeaseGone is the cause of [Session.Ctx] when a server has reported that the lease does not exist,
	// because it was revoked or has expired. It wraps [ErrSessionExpired].
	ErrLeaseGone = fmt.Errorf("%w: the server does not have the lease any more", ErrSessionExpired)

	// ErrKeyDeleted is the cause of [Mutex.Ctx] and [Election.Ctx] when the key is gone: somebody deleted it,
	// another handle of the session released it, or it was deleted with its lease. In the last case
	// Session.Ctx ends as well, as soon as a server reports it. It wraps [ErrSessionExpired].
	ErrKeyDeleted = fmt.Errorf("%w: the key was deleted", ErrSessionExpired)

	// ErrClientClosed is the cause of [Session.Ctx] when the client was closed. It wraps [context.Canceled].
	ErrClientClosed = fmt.Errorf("%w: the client was closed", context.Canceled)

	// ErrNoAnswer is passed to the hooks of a [Trace] when a request or a renewal has no response in time and
	// is sent again. [Session.Health] wraps it. No other call returns it.
	ErrNoAnswer = retry.ErrNoAnswer

	// ErrLockReleased is returned by [Mutex.Unlock] and the corresponding methods of other locks when the
	// handle holds no lock. It is the cause of [Mutex.Ctx] after a release.
	ErrLockReleased = errors.New("mutex: lock has already been released")

	// ErrNotReleased is wrapped by the error of [Mutex.Do], [Election.Lead] and similar methods when the
	// work has succeeded and only the response to the release is missing. Do not run the work again. The error
	// also wraps the reason, and the release continues in the background.
	ErrNotReleased = errors.New("concurrency: the work is done, but the release was not confirmed")

	// ErrHeld is returned by [Mutex.Do], [Election.Lead] and similar methods when this handle already holds
	// the lock or leads, or another such call of it has not returned yet. Handles of [Semaphore], [RWMutex]
	// and [MultiMutex] also return it when another goroutine has acquired the lock with the same handle.
	ErrHeld = errors.New("concurrency: already held by this handle")

	// ErrElectionNotLeader is returned by [Election.Proclaim] when this handle does not lead, or no longer
	// does.
	ErrElectionNotLeader = errors.New("election: not leader")

	// ErrElectionNoLeader is returned by [Election.Leader] when nobody leads.
	ErrElectionNoLeader = errors.New("election: no leader")

	// ErrCommitUnknown is wrapped by the error of [NewSTM] when the commit got no response. It may or may
	// not have been applied, and it may still be applied later.
	ErrCommitUnknown = txn.ErrCommitUnknown

	// ErrGuardFailed is returned by [NewSTM] when a comparison given with [WithGuard] was false at the
	// commit. Nothing was committed.
	ErrGuardFailed = txn.ErrGuardFailed

	// ErrConflict is wrapped by the error of [NewSTM] after as many conflicting attempts as [WithMaxAttempts]
	// allows. Nothing was committed. In [Attempt.Err] it means that another attempt follows.
	ErrConflict = txn.ErrConflict

	// ErrBlocked is in [Attempt.Err] when the attempt has ended with Retry. NewSTM does not return it.
	ErrBlocked = txn.ErrBlocked
)

// The errors of [Locks] wrap these. Compare them with [errors.Is].
var (
	// ErrNotAcquired means that the lock was not acquired, so the work has not run.
	ErrNotAcquired = errors.New("concurrency: lock not acquired")

	// ErrLockLost means that the lock was lost before it was released, so the work may have overlapped
	// with another holder's.
	ErrLockLost = errors.New("concurrency: lock lost")

	// ErrUnavailable means that etcd has not responded in time, or that no session could be opened.
	ErrUnavailable = errors.New("concurrency: etcd is unavailable")

	// ErrClosed means that the Locks or its client was closed.
	ErrClosed = errors.New("concurrency: Locks is closed")
)

// errLeaseExpired matches both errors with which functions report an expired session.
var errLeaseExpired = fmt.Errorf("%w: %w", ErrSessionExpired, rpctypes.ErrLeaseNotFound)

// leaseExpired returns err, or errLeaseExpired if err is rpctypes.ErrLeaseNotFound. Functions that
// upstream does not have pass the errors of joining a queue through it. Those that upstream has
// return them bare.
func leaseExpired(err error) error {
	if err == rpctypes.ErrLeaseNotFound {
		return errLeaseExpired
	}
	return err
}

// noAnswer is the error of NewSession when no server has responded. It wraps cause and the last
// error of a call, if there is one.
func noAnswer(client *v3.Client, waited time.Duration, what string, cause, last error) error {
	state := "without a connection"
	if conn := client.ActiveConnection(); conn != nil {
		state = fmt.Sprintf("connection %v", conn.GetState())
	}
	if last != nil {
		cause = fmt.Errorf("%w, after %w", cause, last)
	}
	return fmt.Errorf("concurrency: NewSession: no server of %v (%s) %s within %v: %w",
		client.Endpoints(), state, what, waited, cause)
}

func marginError(margin, ttl time.Duration) error {
	return fmt.Errorf("concurrency: a safety margin of %v does not lie within the TTL of %v", margin, ttl)
}

// isLoss reports whether err only repeats the cause of a loss.
func isLoss(err, cause error) bool {
	return errors.Is(err, cause) || errors.Is(err, ErrSessionExpired) && errors.Is(cause, ErrSessionExpired)
}

// joinErrors returns an error that matches all errs and has their texts in one line. Errors that
// another one includes are left out. A single error is returned as it is, because programs compare
// it with ==.
func joinErrors(errs ...error) error {
	var all joinedErrors
	for _, err := range errs {
		if err != nil && !errors.Is(errors.Join(all...), err) {
			all = slices.DeleteFunc(all, func(other error) bool { return errors.Is(err, other) })
			all = append(all, err)
		}
	}
	switch len(all) {
	case 0:
		return nil
	case 1:
		return all[0]
	}
	return all
}

type joinedErrors []error

func (e joinedErrors) Error() string {
	var texts []string
	for _, err := range e {
		texts = append(texts, strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	return strings.Join(texts, "; ")
}

func (e joinedErrors) Unwrap() []error { return e }

// checkContext panics if ctx is nil.
func checkContext(ctx context.Context) {
	if ctx == nil {
		panic("concurrency: nil context")
	}
}

// applyOptions applies the options given to the exported function with that name.
func applyOptions[O any, F ~func(*O)](name string, o *O, options []F) {
	for _, option := range options {
		if option == nil {
			panic("concurrency: " + name + ": nil option")
		}
		option(o)
	}
}
