package main

import (
	"context"
	"net/http"
	"time"

	"example.com/etcd/concurrency/internal/retry"
)

// An event is something that happens to etcd while it keeps its quorum.
type event struct {
	name, title string

	hitsLeader bool // the victim leads the cluster
	gateway    bool // clients know only the address of the gateway
	password   bool
	harmless   bool // all members stay healthy, so it shows what the failover options cost
	apart      bool // each subject gets a cluster of its own

	// cause begins the event, and takes at most about its length. A fault that it leaves stays until
	// the cluster is healed.
	cause func(ctx context.Context, c *cluster, length time.Duration) error
}

var events = []event{
	{name: "healthy", title: "Nothing fails", cause: func(context.Context, *cluster, time.Duration) error { return nil }},
	{name: "frozen", title: "A follower freezes", cause: freeze},
	{name: "slow", title: "A follower responds 1 s late", cause: slowDown},
	{name: "cutoff", title: "A follower is partitioned from its peers", cause: cutOff},
	{name: "leader-crash", title: "etcd's leader crashes", cause: crash, hitsLeader: true},
	{name: "leader-frozen", title: "etcd's leader freezes", cause: freeze, hitsLeader: true},
	{name: "restart", title: "All members restart in turn", cause: restartMembers},
	{name: "gateway", title: "A proxy responds with 502 and 404 for 1 s", cause: restartGateway, gateway: true, apart: true},
	{name: "password-frozen", title: "With password authentication, a follower freezes", cause: freeze, password: true},
	{name: "password-restart", title: "With password authentication, all members restart in turn", cause: restartMembers, password: true, apart: true},
	{name: "pauses", title: "Members pause for 0.2 s now and then", cause: pauseMembers, harmless: true},
	{
		name: "password-pauses", title: "The same with a password, and tokens that expire", cause: pauseMembers,
		harmless: true, password: true, apart: true,
	},
}

// freeze leaves the victim's connections to clients and peers open, and lets nothing through.
func freeze(_ context.Context, c *cluster, _ time.Duration) error {
	c.proxies[victim].Stall()
	for m := range members {
		if m != victim {
			c.Link(victim, m).Stall()
			c.Link(m, victim).Stall()
		}
	}
	return nil
}

func slowDown(_ context.Context, c *cluster, _ time.Duration) error {
	c.proxies[victim].Delay(time.Second / 2) // each way
	return nil
}

func cutOff(_ context.Context, c *cluster, _ time.Duration) error { return c.Isolate(victim) }

func crash(_ context.Context, c *cluster, _ time.Duration) error {
	c.Stop(victim)
	return nil
}

// restartMembers gives each member a third of the time, and keeps it down for a quarter of that. A
// leader first hands over, as etcd does on SIGTERM.
func restartMembers(ctx context.Context, c *cluster, length time.Duration) error {
	start, turn := time.Now(), length/members
	for m := range members {
		retry.Sleep(ctx, time.Until(start.Add(time.Duration(m)*turn)))
		if c.Leader() == m {
			if err := c.MoveLeader((m + 1) % members); err != nil {
				return err
			}
		}
		// With authentication, an embedded server panics if it is stopped in the middle of a renewal.
		// So its clients go first.
		c.proxies[m].Sever()
		retry.Sleep(ctx, 100*time.Millisecond)
		c.Stop(m)
		retry.Sleep(ctx, turn/4)
		if err := c.Restart(m); err != nil {
			return err
		}
		c.proxies[m].Heal()
	}
	return nil
}

// pauseMembers holds up the clients of one member after the other for a moment, and compacts the store before
// each pause.
func pauseMembers(ctx context.Context, c *cluster, length time.Duration) error {
	const pause, interval = 200 * time.Millisecond, 2 * time.Second
	admin, err := c.admin(c.Endpoints()...)
	if err != nil {
		return err
	}
	defer admin.Close()
	for n, start := 0, time.Now(); time.Duration(n)*interval < length; n++ {
		retry.Sleep(ctx, time.Until(start.Add(time.Duration(n)*interval)))
		resp, err := admin.Put(ctx, "compacted", "")
		if err != nil {
			return err
		}
		if _, err := admin.Compact(ctx, resp.Header.Revision); err != nil {
			return err
		}
		proxy := c.proxies[(victim+n)%members]
		proxy.Stall()
		retry.Sleep(ctx, pause)
		proxy.Heal()
	}
	return nil
}

// restartGateway does what clients see of a reverse proxy that restarts: it loses its backends, closes
// its connections, and runs for a moment without routes.
func restartGateway(ctx context.Context, c *cluster, _ time.Duration) error {
	c.gateway.Refuse(http.StatusBadGateway)
	retry.Sleep(ctx, time.Second/2)
	c.gateway.Refuse(http.StatusNotFound)
	c.gateway.Cut()
	retry.Sleep(ctx, time.Second/2)
	c.gateway.Accept()
	return nil
}
