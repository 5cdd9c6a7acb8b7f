package cluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/tests/library"
	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

// group lists faults that come one at a time, and the longest pause between two of them in a storm.
type group struct {
	faults []injection
	pause  time.Duration
}

func (c *Cluster) groups() []group {
	ofMembers := memberFaults
	// With tokens, etcd's embedded server panics if it is stopped while it renews a lease. In virtual time, a renewal
	// and the end of its server are never in progress together.
	if !c.Auth.enabled() || c.virtual() {
		ofMembers = slices.Concat(ofMembers, stops)
	}
	return []group{
		{ofMembers, 2 * time.Second},
		{connectionFaults, 500 * time.Millisecond},
		{connectionFaults, 500 * time.Millisecond},
		{otherFaults, time.Second},
	}
}

// Storm causes faults of all groups at the same time until ctx ends, and returns when the cluster is whole again.
func (c *Cluster) Storm(ctx context.Context) error {
	injector{c, c.Run.Rand("storm")}.storm(ctx)
	return c.awaitWhole()
}

func (i injector) storm(ctx context.Context) {
	var injecting sync.WaitGroup
	for _, g := range i.groups() {
		own := injector{i.Cluster, rand.New(rand.NewPCG(i.rnd.Uint64(), 0))}
		injecting.Go(func() {
			for workload.Pause(ctx, between(own.rnd, g.pause/10, g.pause)) {
				own.cause(ctx, pick(own.rnd, g.faults))
			}
		})
	}
	injecting.Wait()
}

// Reconnect breaks all connections of the nodes.
func (c *Cluster) Reconnect() {
	for m := range members {
		each(c.fromClients(m), (*fault.Proxy).Cut)
	}
}

// aftermath is how long calls may still fail when the cluster is whole again. At worst, a member takes 7 s to give up a
// write that it has forwarded to a former leader.
const aftermath = 8 * time.Second

// Episodes alternates between calm and trouble until ctx ends, and tells the nodes which is when. An episode is a single
// fault, a short storm, or a trial. It is for virtual time only.
func (c *Cluster) Episodes(ctx context.Context) error {
	return c.alternate(ctx, 30*time.Second, injector.anyEpisode)
}

// Trials is like [Cluster.Episodes], but has only trials, and hardly any calm.
func (c *Cluster) Trials(ctx context.Context) error {
	return c.alternate(ctx, time.Second, injector.anyTrial)
}

func (c *Cluster) alternate(ctx context.Context, longestCalm time.Duration, episode func(injector, context.Context)) error {
	i := injector{c, c.Run.Rand("episodes")}
	for workload.Pause(ctx, between(i.rnd, 0, longestCalm)) {
		end := c.beginTrouble()
		episode(i, ctx)
		err := c.awaitWhole()
		time.Sleep(aftermath)
		end()
		if err != nil {
			return err
		}
	}
	return nil
}

func (i injector) anyEpisode(ctx context.Context) {
	switch n := i.rnd.IntN(8); {
	case n < 2:
		i.cause(ctx, pick(i.rnd, pick(i.rnd, i.groups()).faults))
	case n < 5 && i.Plan.Subject == library.Here.Name:
		i.anyTrial(ctx)
	default:
		ctx, cancel := context.WithTimeout(ctx, between(i.rnd, 5*time.Second, 30*time.Second))
		defer cancel()
		i.storm(ctx)
	}
}

func (i injector) anyTrial(ctx context.Context) {
	if n := i.rnd.IntN(3); n == 0 && i.Auth.enabled() {
		i.cause(ctx, injection{"trial of logins", injector.tryLogins})
	} else {
		i.cause(ctx, injection{"trial of failover", injector.tryFailover})
	}
}

// beginTrouble records that any call of any node may fail until end is called.
func (c *Cluster) beginTrouble() (end func()) {
	c.troubledSince.Store(new(time.Now()))
	var ends []func(time.Duration)
	for _, n := range c.Run.Nodes {
		ends = append(ends, n.DisturbFrom(c.Run.Now()))
	}

	return func() {
		c.troubledSince.Store(nil)
		for _, end := range ends {
			end(c.Run.Now())
		}
	}
}

// recovery is how long the cluster may take to be whole again after faults.
const recovery = time.Minute

// awaitWhole waits until all members know the same leader, and the cluster carries out writes.
func (c *Cluster) awaitWhole() error {
	ctx, cancel := context.WithTimeout(context.Background(), recovery)
	defer cancel()
	for {
		_, err := c.Run.Operator.Put(ctx, "whole", "")
		if _, agreed := c.leaderAmong([]int{0, 1, 2}); err == nil && agreed {
			return nil
		}
		if !workload.Pause(ctx, 100*time.Millisecond) {
			return fmt.Errorf("the cluster did not recover within %v; the last write returned %v", recovery, err)
		}
	}
}
