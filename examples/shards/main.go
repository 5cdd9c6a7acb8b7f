// Command shards works on 200 shards, each on one replica at a time, and spreads them evenly over the
// replicas that are alive.
//
// Locks alone don't balance: the first replica that asks would get all shards. So each replica lists the others,
// works out which shards are its own, and asks only for those. The locks keep two workers of a shard apart
// while the replicas disagree.
//
// The locks are held for long on purpose, so add {name!~"locks/(shards|replicas)"} to the alert LockHeldTooLong.
package main

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/examples/internal/service"
)

// roster is a read lock that each replica holds for as long as it is alive.
const roster = "locks/replicas"

func main() { service.Main(run, "locks/shards/", roster+"/") }

func run(ctx context.Context, env service.Env) error {
	locks := concurrency.NewLocks(env.Client, env.QuietOptions...) // LogTrace would log an outage for each shard
	defer service.Close(locks)
	r := &replica{client: env.Client, locks: locks, identity: env.Identity, log: slog.Default(), work: work}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	running.Go(func() { r.run(ctx) })
	return service.Serve(ctx, env.Listener, http.NotFoundHandler(), locks.Health)
}

// work stands for your own. It guards its writes to etcd with held.IsOwner. In a database, it stores held.Token with each
// read and checks it with each write, as the example bank does.
func work(ctx context.Context, _ int, _ *concurrency.Held) error {
	<-ctx.Done()
	return nil
}

type replica struct {
	client   *clientv3.Client
	locks    *concurrency.Locks
	identity string // as in WithIdentity; no two replicas have the same
	log      *slog.Logger
	work     func(ctx context.Context, shard int, held *concurrency.Held) error

	workers sync.WaitGroup
	failing atomic.Bool // a failure has been logged, and etcd has not responded since
}

// run takes part until ctx is done, and returns when all workers have stopped.
func (r *replica) run(ctx context.Context) {
	defer r.workers.Wait() // after leaving the roster, so that a slow worker delays only its own shard
	for ctx.Err() == nil {
		r.report(ctx, r.locks.Do(ctx, roster, r.balance, concurrency.Shared()))
		_ = service.Sleep(ctx, time.Second) // the loop checks ctx
	}
}

// balance keeps a worker running for each shard of this replica, until ctx is done.
func (r *replica) balance(ctx context.Context, _ *concurrency.Held) error {
	var stop [shards]context.CancelFunc // nil for the shards of others
	for ; ctx.Err() == nil; _ = service.Sleep(ctx, time.Second) {
		alive, err := r.alive(ctx)
		if err != nil {
			r.report(ctx, err)
			continue // the workers go on for as long as they have their locks
		}
		r.failing.Store(false)
		for shard, owner := range assign(alive) {
			switch {
			case owner == r.identity && stop[shard] == nil:
				ctx, cancel := context.WithCancel(ctx)
				stop[shard] = cancel
				r.workers.Go(func() { r.serve(ctx, shard) })
			case owner != r.identity && stop[shard] != nil:
				stop[shard]()
				stop[shard] = nil
			}
		}
	}
	return context.Cause(ctx)
}

// alive returns the identities of the replicas.
func (r *replica) alive(ctx context.Context) (identities []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	line, err := concurrency.Inspect(ctx, r.client, roster)
	for _, p := range line.Participants {
		identities = append(identities, p.Value)
	}
	return identities, err
}

// serve works on a shard whenever it has the lock, until ctx is done.
func (r *replica) serve(ctx context.Context, shard int) {
	name := concurrency.Name("locks", "shards", strconv.Itoa(shard))
	for ; ctx.Err() == nil; _ = service.Sleep(ctx, time.Second) {
		err := r.locks.Do(ctx, name, func(ctx context.Context, held *concurrency.Held) error { return r.work(ctx, shard, held) })
		if errors.Is(err, concurrency.ErrNotAcquired) || errors.Is(err, concurrency.ErrLockLost) {
			r.report(ctx, err)
		} else if err != nil && ctx.Err() == nil {
			r.log.ErrorContext(ctx, "work failed", "shard", shard, "err", err)
		}
	}
}

// report logs the first of a series of failures of etcd.
func (r *replica) report(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil && !r.failing.Swap(true) {
		r.log.WarnContext(ctx, "shards may be without a worker", "err", err)
	}
}
