// Package library gives this package and upstream's the same interfaces, for programs that do the same work with both.
//
// Features that only this package has are optional interfaces of the values: [Ranged], [Owned], [Doer], [Leading],
// [Following] and [Timed]. [Bare] and [BareUpstream] return the session itself, for constructors that have no place in
// [Session].
package library

import (
	"context"
	"errors"
	"iter"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// Library is one of the two packages.
type Library struct {
	Name  string // also used by internal/tests/robustness/history
	Slash string // has to follow the name of the election in a call of ResumeElection

	Open func(c *clientv3.Client, o SessionOptions) (Session, error)
	// Transact runs f as a transaction.
	Transact func(c *clientv3.Client, f func(STM) error, o TxnOptions) (*clientv3.TxnResponse, error)

	ErrLocked, ErrSessionExpired, ErrLockReleased error
	ErrElectionNotLeader, ErrElectionNoLeader     error
	// ErrCommitUnknown reports that a transaction may have been committed. It is nil if the package has no such error.
	ErrCommitUnknown error
}

// Unknown reports whether a transaction that has failed with err may have been committed.
func (l Library) Unknown(err error) bool {
	return err != nil && (l.ErrCommitUnknown == nil || errors.Is(err, l.ErrCommitUnknown))
}

// SessionOptions are the options of NewSession. Zero values are left to the package.
type SessionOptions struct {
	TTL    int // seconds
	Lease  clientv3.LeaseID
	Ctx    context.Context
	Margin time.Duration // only for this package
}

// TxnOptions are the options of NewSTM. Zero values are left to the package, except for Level, which is a constant of the
// type Isolation: both packages give them the same values.
type TxnOptions struct {
	Level    int
	Ctx      context.Context
	Prefetch []string
	Guards   []clientv3.Cmp // only for this package
	MaxOps   int            // only for this package
	Attempts int            // only for this package
}

// Session is a session with the constructors that take one.
type Session interface {
	Client() *clientv3.Client
	Lease() clientv3.LeaseID
	Ctx() context.Context
	Done() <-chan struct{}
	Orphan()
	Close() error

	NewMutex(prefix string) Mutex
	NewLocker(prefix string) sync.Locker
	NewElection(prefix string) Election
	// ResumeElection does not change the prefix, see [Library.Slash].
	ResumeElection(prefix, key string, rev int64) Election
}

// Mutex is the common part of both types Mutex.
type Mutex interface {
	Lock(ctx context.Context) error
	TryLock(ctx context.Context) error
	Unlock(ctx context.Context) error
	IsOwner() clientv3.Cmp
	Key() string
	Header() *pb.ResponseHeader
}

// Election is the common part of both types Election.
type Election interface {
	Campaign(ctx context.Context, value string) error
	Proclaim(ctx context.Context, value string) error
	Resign(ctx context.Context) error
	Leader(ctx context.Context) (*clientv3.GetResponse, error)
	Observe(ctx context.Context) <-chan *clientv3.GetResponse
	Key() string
	Rev() int64
	Header() *pb.ResponseHeader
}

// STM is an attempt at a transaction.
type STM interface {
	Get(key ...string) string
	Put(key, value string, opts ...clientv3.OpOption)
	Rev(key string) int64
	Del(key string)
}

// Ranged is an STM that also reads and deletes ranges, and can wait for a change.
type Ranged interface {
	Range(begin, end string) []*mvccpb.KeyValue
	RangeN(begin, end string, n int) []*mvccpb.KeyValue
	DelRange(begin, end string)
	Lookup(key string) (value string, found bool)
	Retry()
}

// Owned is a lock or election with a context that ends with the ownership.
type Owned interface{ Ctx() context.Context }

// Doer is a lock that runs a function while it is held.
type Doer interface {
	Do(ctx context.Context, work func(context.Context) error) error
}

// Leading is an election that runs a function while the session leads.
type Leading interface {
	Lead(ctx context.Context, value string, work func(context.Context) error) error
}

// Following is an election whose observers also see that nobody leads, and get an error when they can't go on.
type Following interface {
	Leaders(ctx context.Context) iter.Seq2[concurrency.Leader, error]
}

// Timed is a session with a deadline.
type Timed interface{ Deadline() time.Time }

// Bare is implemented by sessions of this package.
type Bare interface{ Bare() *concurrency.Session }
