package concurrency

import (
	"context"
	"sync"
	"time"

	"example.com/etcd/concurrency/internal/observe"
	"example.com/etcd/concurrency/internal/retry"
)

// firstRefusalPause follows a refused read of the leader. It doubles up to the failover timeout, so that a long refusal
// costs each observer one or two reads in that time, and its end is still noticed within a TTL.
const firstRefusalPause = time.Second

// reportLeaders calls f with the leaders until stop is called. stop waits for the last call of f.
func (c *candidacy) reportLeaders(ctx context.Context, f func(Leader)) (stop func()) {
	// Only watches with the same failover timeout share a stream, and each stream costs audits and a login.
	observer := observerOf(ctx, c.client, c.prefix)
	observer.FailoverTimeout = c.options.lease.FailoverTimeout()

	ctx, cancel := context.WithCancel(ctx)
	var reporting sync.WaitGroup
	reporting.Go(func() { followLeaders(ctx, observer, f) })
	return func() {
		cancel()
		reporting.Wait()
	}
}

// followLeaders calls f with the leaders until ctx ends. A refused read ends an observer, but a candidate may
// outlast the refusal, so it starts another.
func followLeaders(ctx context.Context, observer observe.Config, f func(Leader)) {
	pause := firstRefusalPause
	for ctx.Err() == nil {
		for leader, err := range leaders(ctx, observer) {
			if err == nil {
				f(leader)
				pause = firstRefusalPause
			}
		}

		retry.Sleep(ctx, retry.Jitter(pause))
		pause = min(2*pause, observer.FailoverTimeout)
	}
}
