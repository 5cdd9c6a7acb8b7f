package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/tests/robustness/history"
	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// injector causes one fault after another. Several of them mix the faults of their groups.
type injector struct {
	*round
	rnd *rand.Rand
}

// injection is one fault. Its function causes it, lets it last, and ends it before it returns, even if ctx has ended. It
// returns what was affected.
type injection struct {
	name   string
	inject func(i injector, ctx context.Context) (on string, err error)
}

// group lists faults that come one at a time, and the longest pause between two of them.
type group struct {
	faults []injection
	pause  time.Duration
}

func (r *round) groups() []group {
	ofMembers := memberFaults
	// With tokens, etcd's embedded server panics if it is stopped while it renews a lease.
	if r.credentials.Key == "" {
		ofMembers = slices.Concat(ofMembers, stops)
	}
	return []group{
		{ofMembers, 2 * time.Second},
		{connectionFaults, 500 * time.Millisecond},
		{connectionFaults, 500 * time.Millisecond},
		{otherFaults, time.Second},
	}
}

// recovery is how long the cluster may take to be whole again after the faults.
const recovery = time.Minute

// disturb causes faults for a while, and returns when the cluster is whole again.
func (r *round) disturb(ctx context.Context, length time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, length)
	defer cancel()
	var wg sync.WaitGroup
	for i, g := range r.groups() {
		in := injector{r, r.run.Rand(fmt.Sprint("faults ", i))}
		wg.Go(func() {
			for workload.Pause(ctx, between(in.rnd, g.pause/10, g.pause)) {
				f := pick(in.rnd, g.faults)
				record := history.Fault{What: f.name, From: r.run.Now()}
				on, err := f.inject(in, ctx)
				if record.On, record.To = on, r.run.Now(); err != nil {
					record.Error = err.Error()
				}
				r.run.Record(record)
			}
		})
	}
	wg.Go(func() { r.run.Act(ctx, 2*time.Second) })
	wg.Wait()
	for _, c := range r.connections {
		c.heal()
		if length < roundLength { // too short for a watch to notice that its member went silent
			for _, p := range c.proxies {
				p.Cut()
			}
		}
	}
	return errors.Join(r.child.finish(), r.whole())
}

// whole waits until the cluster carries out writes.
func (r *round) whole() error {
	ctx, cancel := context.WithTimeout(context.Background(), recovery)
	defer cancel()
	for {
		_, err := r.run.Operator.Put(ctx, "whole", "")
		if err == nil {
			return nil
		}
		if !workload.Pause(ctx, 100*time.Millisecond) {
			return fmt.Errorf("the cluster did not recover within %v: %w", recovery, err)
		}
	}
}

// last lets a fault last: mostly for less than a TTL, sometimes for longer.
func (i injector) last(ctx context.Context) {
	if i.rnd.IntN(3) == 0 {
		workload.Pause(ctx, between(i.rnd, ttl*time.Second, 2*ttl*time.Second))
		return
	}
	workload.Pause(ctx, between(i.rnd, 20*time.Millisecond, ttl*time.Second))
}

// stops are the faults that stop members.
var stops = []injection{
	{"kill a member", func(i injector, ctx context.Context) (string, error) { return i.kill(ctx, i.rnd.IntN(members)) }},
	{"kill the leader", func(i injector, ctx context.Context) (string, error) { return i.kill(ctx, i.leader()) }},
	{"kill two of three", func(i injector, ctx context.Context) (string, error) {
		return i.kill(ctx, i.rnd.Perm(members)[:2]...)
	}},
	{"restart one after another", func(i injector, ctx context.Context) (string, error) {
		for m := range members {
			if err := i.Restart(m); err != nil {
				return member(m), err
			}
			workload.Pause(ctx, between(i.rnd, 0, 200*time.Millisecond))
		}
		return "all members", nil
	}},
	{"replace a member", func(i injector, _ context.Context) (string, error) {
		m := i.rnd.IntN(members)
		return member(m), i.Replace(i.run.Operator, m)
	}},
}

var memberFaults = []injection{
	{"isolate a member", func(i injector, ctx context.Context) (string, error) {
		return i.part(ctx, i.rnd.IntN(members), i.Isolate)
	}},
	{"isolate the leader", func(i injector, ctx context.Context) (string, error) { return i.part(ctx, i.leader(), i.Isolate) }},
	{"mute a member", func(i injector, ctx context.Context) (string, error) {
		return i.part(ctx, i.rnd.IntN(members), i.Mute)
	}},
	{"mute the leader", func(i injector, ctx context.Context) (string, error) { return i.part(ctx, i.leader(), i.Mute) }},
	{"separate two members", func(i injector, ctx context.Context) (string, error) {
		return i.between(ctx, 1, (*fault.Proxy).Sever)
	}},
	{"break the connections of members", func(i injector, ctx context.Context) (string, error) {
		return i.between(ctx, members, (*fault.Proxy).Cut)
	}},
	{"slow the connections of members", func(i injector, ctx context.Context) (string, error) {
		return i.between(ctx, members, func(p *fault.Proxy) { p.Delay(50 * time.Millisecond) })
	}},
	{"move the leader", func(i injector, _ context.Context) (string, error) {
		to := i.rnd.IntN(members)
		return member(to), i.MoveLeader(to)
	}},
	{"defragment", func(i injector, _ context.Context) (string, error) {
		m := i.rnd.IntN(members)
		ctx, cancel := context.WithTimeout(context.Background(), ttl*time.Second)
		defer cancel()
		_, err := i.run.Operator.Defragment(ctx, i.Endpoint(m))
		return member(m), err
	}},
}

func member(m int) string { return fmt.Sprint("member ", m) }

func (i injector) leader() int { return max(0, i.Leader()) }

// kill stops members and starts them again.
func (i injector) kill(ctx context.Context, which ...int) (on string, err error) {
	var names []string
	for _, m := range which {
		i.Stop(m)
		names = append(names, member(m))
	}
	i.last(ctx)
	for _, m := range which {
		err = errors.Join(err, i.Restart(m))
	}
	return strings.Join(names, ", "), err
}

// part separates a member from the others for a while.
func (i injector) part(ctx context.Context, m int, how func(int) error) (string, error) {
	if err := how(m); err != nil {
		return member(m), err
	}
	i.last(ctx)
	return member(m), i.Rejoin(m)
}

// between affects the connections between some pairs of members, in both directions.
func (i injector) between(ctx context.Context, pairs int, do func(*fault.Proxy)) (on string, err error) {
	var links []*fault.Proxy
	for _, third := range i.rnd.Perm(members)[:pairs] {
		a, b := (third+1)%members, (third+2)%members
		links = append(links, i.Link(a, b), i.Link(b, a))
	}
	for _, link := range links {
		do(link)
	}
	i.last(ctx)
	for _, link := range links {
		link.Heal()
	}
	return fmt.Sprint(pairs, " pairs"), nil
}

var connectionFaults = []injection{
	{"cut clients off from all members", connectionsTo(all, (*fault.Proxy).Sever)},
	{"cut clients off from some members", connectionsTo(some, (*fault.Proxy).Sever)},
	{"break connections", connectionsTo(some, (*fault.Proxy).Cut)},
	{"hold requests", connectionsTo(all, (*fault.Proxy).StallUp)},
	{"hold answers", connectionsTo(all, (*fault.Proxy).StallDown)},
	{"silent members", connectionsTo(some, (*fault.Proxy).Stall)},
	{"slow connections", connectionsTo(all, func(p *fault.Proxy) { p.Delay(20 * time.Millisecond) })},
	{"very slow connections", connectionsTo(some, func(p *fault.Proxy) { p.Delay(300 * time.Millisecond) })},
	{"lose answers", func(i injector, ctx context.Context) (string, error) {
		n := pick(i.rnd, i.run.Nodes)
		i.connections[n.Name].lose.Add(1 + i.rnd.Int64N(5))
		return n.Name, nil
	}},
}

func all(*rand.Rand) bool      { return true }
func some(rnd *rand.Rand) bool { return rnd.IntN(2) == 0 }

// connectionsTo affects the connections of some clients to those members that which selects.
func connectionsTo(
	which func(*rand.Rand) bool, do func(*fault.Proxy),
) func(i injector, ctx context.Context) (string, error) {
	return func(i injector, ctx context.Context) (string, error) {
		affected := i.rnd.Perm(clients)[:1+i.rnd.IntN(clients/2)]
		slices.Sort(affected)
		for _, n := range affected {
			for _, p := range i.connections[i.run.Nodes[n].Name].proxies {
				if which(i.rnd) {
					do(p)
				}
			}
		}
		i.last(ctx)
		for _, n := range affected {
			i.connections[i.run.Nodes[n].Name].heal()
		}
		return fmt.Sprint("clients ", affected), nil
	}
}

var otherFaults = []injection{
	{"pause a process", func(i injector, ctx context.Context) (string, error) {
		// To stop one that leads shows the most.
		for begun := i.run.Now(); i.run.Now() < begun+ttl*time.Second && !i.run.Leads(clients) && workload.Pause(ctx, 3*time.Millisecond); {
		}
		if err := etcdtest.Suspend(i.child.cmd.Process); err != nil {
			return "", err
		}
		workload.Pause(ctx, between(i.rnd, ttl*time.Second/2, 2*ttl*time.Second))
		return "the child", etcdtest.Resume(i.child.cmd.Process)
	}},
	{"change a role", func(i injector, ctx context.Context) (string, error) {
		if i.credentials.Key == "" {
			return "", nil
		}
		// Any change of roles invalidates all tokens.
		ctx, cancel := context.WithTimeout(ctx, ttl*time.Second)
		defer cancel()
		_, err := i.run.Operator.RoleAdd(ctx, fmt.Sprint("role-", i.rnd.Int64()))
		return "all tokens", err
	}},
}

func between(rnd *rand.Rand, from, to time.Duration) time.Duration {
	return from + time.Duration(rnd.Int64N(int64(to-from)))
}

func pick[T any](rnd *rand.Rand, list []T) T { return list[rnd.IntN(len(list))] }
