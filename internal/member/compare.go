package member

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc/balancer"

	"example.com/etcd/concurrency/internal/retry"
)

const (
	// headStart is how long only the member in use is probed. That is enough for a healthy one.
	headStart = 30 * time.Millisecond
	// probesInARow is how many probes another member has to answer while the one in use answers none. A
	// count adapts to a slow cluster, and unlike a multiple of the time it doesn't grow with an election.
	probesInARow = 3
	// margin is how much longer the member in use may take, and avoidedMargin the same if the client would
	// return to a member that it has left recently. Up to half is left out at random, so that not all
	// clients move to the same member.
	margin, avoidedMargin = 40 * time.Millisecond, 400 * time.Millisecond
)

// A prober sends one probe, and reports whether the member has answered it.
type prober func(context.Context, balancer.SubConn) bool

// quickerThan returns one of the others that is much quicker than current. It reports false as soon as
// current has answered, or when ctx ends.
func (p prober) quickerThan(ctx context.Context, current balancer.SubConn, others []member, patience *patience) (member, bool) {
	ctx, cancel := context.WithCancel(ctx)
	var probing sync.WaitGroup
	defer probing.Wait()
	defer cancel()
	probing.Go(func() {
		p.await(ctx, current, 1)
		cancel()
	})

	retry.Sleep(ctx, headStart)
	return p.quickest(ctx, others, patience)
}

// quickest returns the first member that has answered its probes and waited for its margin. It reports
// false if there are no members, or when ctx ends. All members but one are probed only after the patience.
func (p prober) quickest(ctx context.Context, members []member, patience *patience) (member, bool) {
	if len(members) == 0 {
		return member{}, false
	}
	first := anyOf(members)

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	finished := make(chan member, len(members))
	var probing sync.WaitGroup
	for _, m := range members {
		probing.Go(func() {
			if m != first {
				patience.wait(ctx, time.Now(), 1)
			}
			p.await(ctx, m.conn, probesInARow)

			wait := margin
			if m.avoided() {
				wait = avoidedMargin
			}
			if retry.Sleep(ctx, retry.Jitter(wait)); ctx.Err() == nil {
				finished <- m
				cancel()
			}
		})
	}
	probing.Wait()
	close(finished)
	m, ok := <-finished
	return m, ok
}

// await returns when a member has answered n probes in a row, or ctx ends.
func (p prober) await(ctx context.Context, conn balancer.SubConn, n int) {
	for answers, failures := 0, 0; answers < n && ctx.Err() == nil; {
		if p(ctx, conn) {
			answers++
			continue
		}
		retry.Sleep(ctx, retry.Backoff(failures))
		answers, failures = 0, failures+1
	}
}
