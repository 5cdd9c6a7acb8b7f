package bench

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
	upstream "go.etcd.io/etcd/client/v3/concurrency"

	"example.com/etcd/concurrency"
)

const fleetElection = "election"

// A program is what each replica of a fleet runs.
type program struct {
	name string
	// configure changes the configuration of the client. It is nil for a plain client.
	configure func(*clientv3.Config)
	// prepare sets r.leader. The function that it returns campaigns, and leads until its context ends.
	prepare func(r *replica, observe bool) func(context.Context) error
}

var programs = []program{{name: theirs.name, prepare: campaignAndObserve}, {name: ours.name, prepare: runLeader}}

func (r *replica) lead(ctx context.Context) error {
	r.leading.Store(true)
	defer r.leading.Store(false)
	<-ctx.Done()
	return ctx.Err()
}

func runLeader(r *replica, observe bool) func(context.Context) error {
	var status concurrency.LeaderStatus
	r.leader = func() string { return status.Leader().Value }
	return func(ctx context.Context) error {
		if observe {
			return concurrency.RunLeader(ctx, r.client, fleetElection, r.id, r.lead, concurrency.WithStatus(&status))
		}
		return concurrency.RunLeader(ctx, r.client, fleetElection, r.id, r.lead)
	}
}

func campaignAndObserve(r *replica, observe bool) func(context.Context) error {
	var leader atomic.Value
	leader.Store("")
	r.leader = func() string { return leader.Load().(string) }
	return func(ctx context.Context) error {
		session, err := upstream.NewSession(r.client)
		if err != nil {
			return err
		}
		defer session.Close()
		e := upstream.NewElection(session, fleetElection)
		if observe {
			var observer sync.WaitGroup
			defer observer.Wait()
			observing, cancel := context.WithCancel(ctx)
			defer cancel()
			observer.Go(func() {
				for resp := range e.Observe(observing) {
					leader.Store(string(resp.Kvs[0].Value))
				}
			})
		}
		if err := e.Campaign(ctx, r.id); err != nil {
			return err
		}
		return errors.Join(r.lead(ctx), e.Resign(r.client.Ctx()))
	}
}
