package fleet_test

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// A program is what each process of a fleet runs until ctx ends.
type program func(ctx context.Context, p *process) error

// process is a member of a fleet.
type process struct {
	id        string
	first     bool // it was started before all others
	fleetSize int
	client    *clientv3.Client
	network   *virtual.Network
	cancel    context.CancelFunc
	running   sync.WaitGroup
	workDone  chan struct{} // closed by a phase

	working atomic.Bool
	leaving atomic.Bool
	leader  atomic.Pointer[func() string] // returns the ID of the leader that it sees; nil unless it observes
}

func (p *process) observes(leader func() string) { p.leader.Store(&leader) }

// work is what a process does when its wait is over.
func (p *process) work(ctx context.Context) error {
	p.working.Store(true)
	defer p.working.Store(false)
	select {
	case <-ctx.Done():
	case <-p.workDone:
	}
	return nil
}

// A step is a call that a program makes before or after its work.
type step func(context.Context) error

func (p *process) workAfter(ctx context.Context, wait step) error {
	// A recipe returns nil if its client is closed.
	if err := cmp.Or(wait(ctx), ctx.Err()); err != nil {
		return err
	}
	return p.work(ctx)
}

func (p *process) workBetween(ctx context.Context, enter, leave step) error {
	if err := p.workAfter(ctx, enter); err != nil {
		return err
	}
	p.leaving.Store(true)
	defer p.leaving.Store(false)
	return leave(context.WithoutCancel(ctx))
}

func (p *process) freeKey(ctx context.Context) error {
	_, err := p.client.Delete(ctx, name)
	return err
}
