package fleet_test

import (
	"context"

	"example.com/etcd/concurrency"
)

// name is that of the election, lock, barrier or key which all processes use.
const name = "job"

const permits = 3

func candidate(ctx context.Context, p *process) error {
	return concurrency.RunLeader(ctx, p.client, name, p.id, p.work)
}

func observer(ctx context.Context, p *process) error {
	var status concurrency.LeaderStatus
	p.observes(func() string { return status.Leader().Value })
	return concurrency.RunLeader(ctx, p.client, name, p.id, p.work, concurrency.WithStatus(&status))
}

func mutex(ctx context.Context, p *process) error {
	return inSession(p, func(s *concurrency.Session) error { return concurrency.NewMutex(s, name).Do(ctx, p.work) })
}

func locks(ctx context.Context, p *process) error {
	l := concurrency.NewLocks(p.client)
	defer l.Close(context.WithoutCancel(ctx))
	return l.Do(ctx, name, func(ctx context.Context, _ *concurrency.Held) error { return p.work(ctx) })
}

func semaphore(ctx context.Context, p *process) error {
	return inSession(p, func(s *concurrency.Session) error { return concurrency.NewSemaphore(s, name, permits).Do(ctx, p.work) })
}

func rwMutex(ctx context.Context, p *process) error {
	return inSession(p, func(s *concurrency.Session) error {
		m := concurrency.NewRWMutex(s, name)
		if p.first {
			return m.Do(ctx, p.work)
		}
		return m.RDo(ctx, p.work)
	})
}

func barrier(ctx context.Context, p *process) error {
	b := concurrency.NewBarrier(p.client, name)
	if p.first {
		return p.workBetween(ctx, b.Hold, b.Release)
	}
	return p.workAfter(ctx, b.Wait)
}

// doubleBarrier waits for one process more than the fleet starts with.
func doubleBarrier(ctx context.Context, p *process) error {
	return inSession(p, func(s *concurrency.Session) error {
		b := concurrency.NewDoubleBarrier(s, name, p.fleetSize+1)
		return p.workBetween(ctx, b.Enter, b.Leave)
	})
}

// retryingSTM waits until a key is free, and claims it. So each release wakes all processes, and one of them wins.
func retryingSTM(ctx context.Context, p *process) error {
	claim := func(ctx context.Context) error {
		_, err := concurrency.NewSTM(p.client, func(stm concurrency.STM) error {
			if stm.Get(name) != "" {
				stm.Retry()
			}
			stm.Put(name, p.id)
			return nil
		}, concurrency.WithAbortContext(ctx))
		return err
	}
	return p.workBetween(ctx, claim, p.freeKey)
}

func inSession(p *process, f func(*concurrency.Session) error) error {
	s, err := concurrency.NewSession(p.client)
	if err != nil {
		return err
	}
	defer s.Close()
	return f(s)
}
