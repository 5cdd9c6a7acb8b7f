package endings

import (
	"context"

	"example.com/etcd/concurrency"
)

// An owner is what opens and closes the session of a call.
type owner int

const (
	program   owner = iota // with NewSession
	runLeader              // which offers no way to close it
	locks                  // for a call of its own
	lender                 // a Locks too, but the program has got the session from Locks.Session
)

// closers returns the steps that end a session of the owner.
func (o owner) closers() []event {
	switch o {
	case program:
		return []event{closeOwner, closeLate, orphan}
	case locks, lender:
		return []event{closeOwner, closeLate}
	}
	return nil
}

// disclosures returns the ways in which the program can know the owner's lease before its call.
func (o owner) disclosures() []disclosure {
	switch o {
	case program:
		return []disclosure{givenLease, askedLease}
	case runLeader:
		return []disclosure{givenLease}
	case lender:
		return []disclosure{askedLease}
	}
	return nil
}

// A kind is a call that runs the work of a process while that holds its name.
type kind struct {
	name  string
	owner owner
	minor bool // it shares most of its code with another kind, so only its short orders are tried
	keeps bool // it leaves its key to the end of the session
	call  func(context.Context, *process) error
}

var kinds = []*kind{
	{name: "Mutex.Do", owner: program, call: func(ctx context.Context, p *process) error {
		return concurrency.NewMutex(p.session, p.name).Do(ctx, p.work)
	}},
	{name: "Election.Lead", owner: program, call: func(ctx context.Context, p *process) error {
		return concurrency.NewElection(p.session, p.name).Lead(ctx, "", p.work)
	}},
	{name: "RunLeader", owner: runLeader, call: func(ctx context.Context, p *process) error {
		return concurrency.RunLeader(ctx, p.client, p.name, "", p.work, p.options...)
	}},
	{name: "Locks.Do", owner: locks, call: func(ctx context.Context, p *process) error {
		return p.locks.Do(ctx, p.name, func(ctx context.Context, _ *concurrency.Held) error { return p.work(ctx) })
	}},
	{name: "Election.Lead on Locks.Session", owner: lender, call: func(ctx context.Context, p *process) error {
		return concurrency.NewElection(p.session, p.name).Lead(ctx, "", p.work)
	}},
	{name: "LocalMutex.Do", owner: program, minor: true, call: func(ctx context.Context, p *process) error {
		return concurrency.NewLocalMutex(p.session, p.name).Do(ctx, p.work)
	}},
	{name: "RWMutex.RDo", owner: program, minor: true, call: func(ctx context.Context, p *process) error {
		return concurrency.NewRWMutex(p.session, p.name).RDo(ctx, p.work)
	}},
	{name: "Semaphore.Do", owner: program, minor: true, call: func(ctx context.Context, p *process) error {
		return concurrency.NewSemaphore(p.session, p.name, 1).Do(ctx, p.work)
	}},
	{name: "MultiMutex.Do", owner: program, minor: true, call: func(ctx context.Context, p *process) error {
		return concurrency.NewMultiMutex(p.session, p.name, "beside "+p.name).Do(ctx, p.work)
	}},
	{name: "Mutex.Lock", owner: program, minor: true, keeps: true, call: func(ctx context.Context, p *process) error {
		m := concurrency.NewMutex(p.session, p.name)
		if err := m.Lock(ctx); err != nil {
			return err
		}
		return p.workWhile(ctx, m.Ctx())
	}},
	{name: "Election.Campaign on Locks.Session", owner: lender, minor: true, keeps: true, call: func(ctx context.Context, p *process) error {
		e := concurrency.NewElection(p.session, p.name)
		if err := e.Campaign(ctx, ""); err != nil {
			return err
		}
		return p.workWhile(ctx, e.Ctx())
	}},
}
