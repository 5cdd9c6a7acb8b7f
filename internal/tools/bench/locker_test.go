package bench

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// A locker is one way to lock. Each call of connect stands for a process, with its own connection.
type locker struct {
	name    string
	connect func(*testing.B, cluster) lockFunc
}

// A lockFunc runs work while it holds the named lock.
type lockFunc func(ctx context.Context, name string, work func()) error

func (l locker) String() string { return l.name }

var (
	upstreamLock   = sharedSession("upstream", theirs)
	mutexLock      = sharedSession("Mutex.Lock", ours)
	sessionPerLock = ownSession("session-per-lock", theirs)

	mutexDo = locker{"Mutex.Do", func(b *testing.B, c cluster) lockFunc {
		s := newSession(b, c.client(b))
		return func(ctx context.Context, name string, work func()) error {
			return concurrency.NewMutex(s, name).Do(ctx, func(context.Context) error { work(); return nil })
		}
	}}

	localMutexDo = locker{"LocalMutex.Do", func(b *testing.B, c cluster) lockFunc {
		s := newSession(b, c.client(b))
		return func(ctx context.Context, name string, work func()) error {
			return concurrency.NewLocalMutex(s, name).Do(ctx, func(context.Context) error { work(); return nil })
		}
	}}

	// locksDo is set by locks_test.go, which scripts/bench.sh leaves out for commits without Locks.
	locksDo []locker
)

// andLocks returns the lockers and Locks.Do.
func andLocks(lockers ...locker) []locker { return append(lockers, locksDo...) }

func sharedSession(name string, lib library) locker {
	return locker{name, func(b *testing.B, c cluster) lockFunc {
		s := lib.session(b, c.client(b))
		return func(ctx context.Context, name string, work func()) error {
			return hold(ctx, s.mutex(name), work)
		}
	}}
}

// ownSession opens and closes a session for each lock.
func ownSession(name string, lib library) locker {
	return locker{name, func(b *testing.B, c cluster) lockFunc {
		client := c.client(b)
		return func(ctx context.Context, name string, work func()) error {
			s, err := lib.open(client)
			if err != nil {
				return err
			}
			return errors.Join(hold(ctx, s.mutex(name), work), s.close())
		}
	}}
}

// leadership uses an election as a lock.
func leadership(lib library) locker {
	return locker{lib.name, func(b *testing.B, c cluster) lockFunc {
		s := lib.session(b, c.client(b))
		return func(ctx context.Context, name string, work func()) error {
			e := s.election(name)
			if err := e.Campaign(ctx, "value"); err != nil {
				return err
			}
			work()
			return e.Resign(ctx)
		}
	}}
}

func hold(ctx context.Context, m mutex, work func()) error {
	if err := m.Lock(ctx); err != nil {
		return err
	}
	work()
	return m.Unlock(ctx)
}

func newSession(b *testing.B, client *clientv3.Client) *concurrency.Session {
	s, err := concurrency.NewSession(client)
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, s.Close()) })
	return s
}
