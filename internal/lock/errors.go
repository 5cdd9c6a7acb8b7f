package lock

import (
	"errors"
	"fmt"

	"example.com/etcd/concurrency/internal/errs"
	"example.com/etcd/concurrency/internal/lease"
)

// Package concurrency exports and documents these errors.
var (
	ErrLocked            = errors.New("mutex: Locked by another session")
	ErrKeyDeleted        = fmt.Errorf("%w: the key was deleted", lease.ErrSessionExpired)
	ErrLockReleased      = errors.New("mutex: lock has already been released")
	ErrNotReleased       = errors.New("concurrency: the work is done, but the release was not confirmed")
	ErrHeld              = errors.New("concurrency: already held by this handle")
	ErrElectionNotLeader = errors.New("election: not leader")
)

// DescribeLoss returns the cause of a loss with a text that is true. That of [ErrKeyDeleted] begins with "session is
// expired", as upstream's does, although the session may live.
func DescribeLoss(cause error) error {
	if cause == ErrKeyDeleted {
		return errs.Reword(cause, "its key was deleted")
	}
	return cause
}
