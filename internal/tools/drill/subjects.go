package main

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/tests/library"
)

// The times are shorter than those of docs/guide.md, so that a short event outlasts the TTL.
const (
	ttl     = 10              // seconds
	margin  = 2 * time.Second // only for Locks and RunLeader; upstream has none
	timeout = 2 * time.Second // for the lock, and again for the write
)

// A subject is a way to take locks.
type subject struct {
	name, title string
	newLocker   func(*clientv3.Client) locker
	upstream    bool // it is upstream's package
	failover    bool // its clients have the options of the package failover
	brief       bool // it gets only the first load, and no cluster of its own
}

var subjects = []subject{
	{name: "upstream", title: "upstream's `Mutex`", newLocker: upstreamMutex, upstream: true},
	{name: "upstream-failover", title: "upstream's `Mutex` with `failover`", newLocker: upstreamMutex, upstream: true, failover: true},
	{name: "mutex", title: "this package's `Mutex`", newLocker: ourMutex, brief: true},
	{name: "mutex-failover", title: "this package's `Mutex` with `failover`", newLocker: ourMutex, brief: true, failover: true},
	{name: "locks", title: "this package's `Locks`", newLocker: ourLocks},
	{name: "failover", title: "this package's `Locks` with `failover`", newLocker: ourLocks, failover: true},
}

// A locker takes the locks of one replica. It works until its client is closed. The context that it
// passes to work ends when it knows that the lock or the leadership is lost.
type locker interface {
	// do calls work at most once, with the lock held. owner is the guard for writes.
	do(ctx context.Context, name string, maxWait time.Duration, work func(ctx context.Context, owner clientv3.Cmp) error) error
	// lead calls work whenever the replica leads, until ctx ends.
	lead(ctx context.Context, name string, work func(context.Context) error) error
}

func upstreamMutex(client *clientv3.Client) locker { return newMutexLocker(client, library.Upstream) }

func ourMutex(client *clientv3.Client) locker { return newMutexLocker(client, library.Here) }

func ourLocks(client *clientv3.Client) locker {
	opts := []concurrency.SessionOption{concurrency.WithTTL(ttl), concurrency.WithSafetyMargin(margin), concurrency.WithContext(client.Ctx())}
	return locksLocker{client, opts, concurrency.NewLocks(client, opts...)}
}

// locksLocker uses Locks and RunLeader.
type locksLocker struct {
	client *clientv3.Client
	opts   []concurrency.SessionOption
	locks  *concurrency.Locks
}

func (l locksLocker) do(ctx context.Context, name string, maxWait time.Duration, work func(context.Context, clientv3.Cmp) error) error {
	return l.locks.Do(ctx, name, func(ctx context.Context, held *concurrency.Held) error {
		return work(ctx, held.IsOwner())
	}, concurrency.MaxWait(maxWait))
}

func (l locksLocker) lead(ctx context.Context, name string, work func(context.Context) error) error {
	return concurrency.RunLeader(ctx, l.client, name, "", work, l.opts...)
}
