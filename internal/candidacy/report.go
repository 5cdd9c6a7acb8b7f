package candidacy

import (
	"context"
	"sync"
	"time"

	"example.com/etcd/concurrency/internal/observe"
	"example.com/etcd/concurrency/internal/perclient"
	"example.com/etcd/concurrency/internal/retry"
)

// firstRefusalPause follows a refused read of the leader. It doubles up to the failover timeout, so that a long refusal
// costs each observer one or two reads in that time, and its end is still noticed within a TTL.
const firstRefusalPause = time.Second

// reportLeaders calls f with the leaders until stop is called. stop waits for the last call of f.
func reportLeaders(ctx context.Context, observer observe.Config, f func(observe.Leader)) (stop func()) {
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
func followLeaders(ctx context.Context, observer observe.Config, f func(observe.Leader)) {
	pause := firstRefusalPause
	for ctx.Err() == nil {
		for leader, err := range observe.Leaders(ctx, observer) {
			if err == nil {
				f(leader)
				pause = firstRefusalPause
			}
		}

		perclient.Of(observer.Client).Conn.Pause(ctx, retry.Jitter(pause))
		pause = min(2*pause, observer.FailoverTimeout)
	}
}
