package lock

import (
	"errors"
	"fmt"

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
