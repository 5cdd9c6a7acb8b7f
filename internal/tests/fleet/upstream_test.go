package fleet_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	upstream "go.etcd.io/etcd/client/v3/concurrency"
	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"
)

func upstreamCandidate(ctx context.Context, p *process) error {
	return inUpstreamSession(ctx, p, func(s *upstream.Session) error { return campaign(ctx, p, s) })
}

func upstreamObserver(ctx context.Context, p *process) error {
	var leader atomic.Pointer[string]
	leader.Store(new(""))
	p.observes(func() string { return *leader.Load() })
	return inUpstreamSession(ctx, p, func(s *upstream.Session) error {
		var observing sync.WaitGroup
		defer observing.Wait()
		observing.Go(func() {
			for ctx.Err() == nil { // A compaction closes the channel.
				for resp := range upstream.NewElection(s, name).Observe(ctx) {
					leader.Store(new(string(resp.Kvs[0].Value)))
				}
			}
		})
		return campaign(ctx, p, s)
	})
}

func campaign(ctx context.Context, p *process, s *upstream.Session) error {
	e := upstream.NewElection(s, name)
	return p.workAfter(ctx, despiteCompaction(func(ctx context.Context) error { return e.Campaign(ctx, p.id) }))
}

func upstreamMutex(ctx context.Context, p *process) error {
	return inUpstreamSession(ctx, p, func(s *upstream.Session) error {
		return p.workAfter(ctx, despiteCompaction(upstream.NewMutex(s, name).Lock))
	})
}

func recipeRWMutex(ctx context.Context, p *process) error {
	return inUpstreamSession(ctx, p, func(s *upstream.Session) error {
		m := recipe.NewRWMutex(s, name)
		if p.first {
			return p.workAfter(ctx, withoutContext(m.Lock))
		}
		return p.workAfter(ctx, withoutContext(m.RLock))
	})
}

func recipeBarrier(ctx context.Context, p *process) error {
	b := recipe.NewBarrier(p.client, name)
	if p.first {
		return p.workBetween(ctx, withoutContext(b.Hold), withoutContext(b.Release))
	}
	return p.workAfter(ctx, withoutContext(b.Wait))
}

func recipeDoubleBarrier(ctx context.Context, p *process) error {
	return inUpstreamSession(ctx, p, func(s *upstream.Session) error {
		b := recipe.NewDoubleBarrier(s, name, p.fleetSize+1)
		return p.workBetween(ctx, withoutContext(b.Enter), withoutContext(b.Leave))
	})
}

// watchingSTM is [retryingSTM] without Retry: it reads, watches, and runs again.
func watchingSTM(ctx context.Context, p *process) error {
	claim := func(ctx context.Context) error {
		for {
			free := false
			resp, err := upstream.NewSTM(p.client, func(stm upstream.STM) error {
				if free = stm.Get(name) == ""; free {
					stm.Put(name, p.id)
				}
				return nil
			}, upstream.WithAbortContext(ctx))
			if err != nil || free {
				return err
			}
			watching, cancel := context.WithCancel(ctx)
			<-p.client.Watch(watching, name, clientv3.WithRev(resp.Header.Revision+1))
			cancel()
		}
	}
	return p.workBetween(ctx, claim, p.freeKey)
}

// inUpstreamSession closes the session as soon as ctx ends, because a recipe goes on waiting.
func inUpstreamSession(ctx context.Context, p *process, f func(*upstream.Session) error) error {
	s, err := upstream.NewSession(p.client)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { s.Close() })
	return f(s)
}

// despiteCompaction repeats a wait that has failed because its watch could not resume.
func despiteCompaction(wait step) step {
	return func(ctx context.Context) error {
		for {
			if err := wait(ctx); !errors.Is(err, rpctypes.ErrCompacted) {
				return err
			}
		}
	}
}

func withoutContext(f func() error) step { return func(context.Context) error { return f() } }
