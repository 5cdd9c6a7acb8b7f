package endings

import (
	"context"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// A process is the program of one row. It has a client of its own.
type process struct {
	row
	*timeline
	name string // of its lock or election, and of its client

	client  *clientv3.Client
	options []concurrency.SessionOption
	session *concurrency.Session // if the program owns or has borrowed it
	locks   *concurrency.Locks   // if that is the owner
	actions map[event]func()     // for each step
}

func (p *process) String() string { return p.row.String() + "\n" + p.timeline.String() }

// run makes the call, takes the steps, and waits for the call to return.
func (p *process) run(b *virtual.Bubble) {
	p.actions = map[event]func(){}
	ctx := p.contextUntil(b, cancelCall)
	var network *virtual.Network
	p.client, network = b.ClientWithContext(p.contextUntil(b, cancelConfig), p.name)
	p.actions[closeClient] = func() { p.client.Close() }
	if !assert.NoError(b.T(), p.open(b), p.row) {
		return
	}

	var call sync.WaitGroup
	defer call.Wait()
	call.Go(func() {
		_ = p.call(ctx, p)
		p.note(callReturned)
	})

	sleepUntil(p.zero, -justBefore)
	if p.etcd == stalled {
		network.Stall(justBefore + outage)
	}
	sleepUntil(p.zero, 0)
	for i, step := range p.steps {
		if i > 0 {
			time.Sleep(p.pause)
		}
		p.note(step)
		p.actions[step]()
		p.note(step.returned())
	}
}

// contextUntil returns a context that the step cancels.
func (p *process) contextUntil(b *virtual.Bubble, step event) context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	b.T().Cleanup(cancel)
	p.actions[step] = cancel
	return ctx
}

// open chooses the options, and makes the Session or the Locks.
func (p *process) open(b *virtual.Bubble) (err error) {
	seconds := int(ttl / time.Second)
	p.options = []concurrency.SessionOption{concurrency.WithTTL(seconds), concurrency.WithSafetyMargin(margin)}
	if p.has(cancelOption) {
		p.options = append(p.options, concurrency.WithContext(p.contextUntil(b, cancelOption)))
	}
	if p.lease == givenLease {
		lease, err := p.client.Grant(context.Background(), int64(seconds))
		if err != nil {
			return err
		}
		p.options = append(p.options, concurrency.WithLease(lease.ID))
	}

	done, cancel := context.WithCancel(context.Background())
	cancel()
	switch p.owner {
	case program:
		p.session, err = concurrency.NewSession(p.client, p.options...)
		p.actions[closeOwner] = func() { p.session.Close() }
		p.actions[closeLate] = func() { p.session.CloseContext(done) }
		p.actions[orphan] = p.session.Orphan
	case locks, lender:
		p.locks = concurrency.NewLocks(p.client, p.options...)
		p.actions[closeOwner] = func() { p.locks.Close(context.Background()) }
		p.actions[closeLate] = func() { p.locks.Close(done) }
		if p.owner == lender {
			p.session, err = p.locks.Session(context.Background())
		}
	}
	if err != nil {
		return err
	}

	if p.lease == askedLease {
		p.session.Lease()
	}
	return nil
}

// work runs until its context ends, and then takes a while to stop.
func (p *process) work(ctx context.Context) error {
	p.note(workBegan)
	<-ctx.Done()
	p.note(workTold)
	time.Sleep(stopping)
	p.note(workStopped)
	return ctx.Err()
}

// workWhile is work for a call that gives it no context.
func (p *process) workWhile(ctx, owned context.Context) error {
	ctx, stop := contexts.Join(ctx, owned)
	defer stop()
	return p.work(ctx)
}

// observe notes the requests among the events of the process's network.
func (p *process) observe(e virtual.Event) {
	if e.What != virtual.Sent && e.What != virtual.Unsent {
		return
	}
	p.note(request)
	if e.Kind == "LeaseRevoke" {
		p.note(revocation)
	}
}
