package fleet_test

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/failover"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/rawclient"
)

var all = flag.Bool("all", false, "play all rows of TestRecovery instead of the sample")

const (
	// clients is how many clients stand for the replicas of a row.
	clients = 50
	// maxRatio bounds our logins and our time to recover, in multiples of upstream's.
	maxRatio = 1.5
	// giveUpAfter is how long a fleet gets to recover.
	giveUpAfter = 10 * time.Minute
)

// A disruption returns when all members are running again.
type disruption struct {
	name string
	do   func(*cluster)
	// plays is over how many runs the figures are averaged. gRPC picks members at random, which matters most if
	// they restart one by one.
	plays int
}

var disruptions = []disruption{
	{"outage of 3 s", outage(3 * time.Second), 2},
	{"outage of 45 s", outage(45 * time.Second), 2},
	{"rolling restart", rollingRestart, 6},
}

func outage(length time.Duration) func(*cluster) {
	return func(c *cluster) {
		for _, m := range c.members {
			m.stop()
		}
		c.Server().Stop()
		c.Sleep(length - virtual.Starting)

		require.NoError(c.T(), c.Server().Start())
		for _, m := range c.members {
			m.start()
		}
	}
}

func rollingRestart(c *cluster) {
	for i, m := range c.members {
		if i > 0 {
			c.Sleep(15 * time.Second)
		}
		m.stop()
		c.Sleep(3 * time.Second)
		m.start()
	}
}

// recovery is what a disruption has cost a fleet, summed over a number of plays.
type recovery struct {
	plays   float64
	logins  float64 // for each replica
	lost    float64 // sessions for each replica
	seconds float64 // from the end of the disruption until all replicas were ready for good
}

func (r recovery) String() string {
	return fmt.Sprintf("%4.1f logins, %3.0f s, %.2f lost sessions", r.logins/r.plays, r.seconds/r.plays, r.lost/r.plays)
}

func (r *recovery) add(other recovery) {
	r.plays += other.plays
	r.logins += other.logins
	r.lost += other.lost
	r.seconds += other.seconds
}

func (r recovery) keepsUpWith(upstream recovery) bool {
	return r.logins <= maxRatio*upstream.logins && r.seconds <= maxRatio*upstream.seconds
}

func TestRecovery(t *testing.T) {
	testsize.Large(t)
	sizes := []int{1000}
	chosen := disruptions[:2]
	if *all {
		sizes = []int{300, 1000, 2000}
		chosen = disruptions
	}

	for _, size := range sizes {
		for _, d := range chosen {
			t.Run(fmt.Sprintf("%d replicas, %s", size, d.name), func(t *testing.T) {
				t.Parallel()
				compareRecovery(t, size, d)
			})
		}
	}
}

func compareRecovery(t *testing.T, size int, d disruption) {
	var upstream, plain, withOptions recovery
	for range d.plays {
		upstream.add(disrupt(t, size, d, (*replica).runUpstream))
		plain.add(disrupt(t, size, d, (*replica).runHere))
		withOptions.add(disrupt(t, size, d, (*replica).runHere, failover.DialOptions()...))
	}

	t.Logf("%d replicas, %s\nupstream: %v\nhere:     %v\nfailover: %v", size, d.name, upstream, plain, withOptions)
	require.True(t, plain.keepsUpWith(upstream), "without the failover options")
	require.True(t, withOptions.keepsUpWith(upstream), "with the failover options")
}

// disrupt starts a fleet of the given size, and measures how it recovers from d.
func disrupt(t *testing.T, size int, d disruption, run func(*replica, context.Context), opts ...grpc.DialOption) (cost recovery) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		c := newCluster(b)
		replicas := startReplicas(c, run, opts)
		awaitRecovery(c, replicas, replicaTTL*time.Second/2)

		c.weight.Store(int64(size / clients))
		before := c.logins.Load()
		d.do(c)
		// After a TTL, every session that the disruption has doomed has ended.
		cost.seconds = awaitRecovery(c, replicas, replicaTTL*time.Second).Seconds()

		cost.plays = 1
		cost.logins = float64(c.logins.Load()-before) / clients
		for _, r := range replicas {
			cost.lost += float64(r.lost.Load()) / clients
		}
	})
	return cost
}

// startReplicas starts replicas that run until the end of the bubble.
func startReplicas(c *cluster, run func(*replica, context.Context), opts []grpc.DialOption) (replicas []*replica) {
	var running sync.WaitGroup
	c.T().Cleanup(func() {
		for _, r := range replicas {
			r.client.Close()
		}
		running.Wait()
		c.Sleep(settling) // etcd's client retries for a while after it was closed
	})

	for range clients {
		r := new(replica)
		r.client = c.connect(slices.Concat(opts, rawclient.Own(grpc.WithChainStreamInterceptor(r.countStreams))))
		running.Go(func() { run(r, r.client.Ctx()) })
		replicas = append(replicas, r)

		// The renewals of the fleet are spread evenly over their interval.
		c.Sleep(replicaTTL*time.Second/3/clients - passwordCheck)
	}
	return replicas
}

// awaitRecovery waits until the fleet has been ready for the given time, and no login is left. It returns how long the
// fleet has taken to become ready.
func awaitRecovery(c *cluster, replicas []*replica, steadyFor time.Duration) (took time.Duration) {
	const step = 500 * time.Millisecond
	for elapsed := time.Duration(0); elapsed < giveUpAfter; elapsed += step {
		if slices.ContainsFunc(replicas, func(r *replica) bool { return !r.ready() }) {
			took = elapsed + step
		}
		if elapsed-took >= steadyFor && c.backlog() == 0 {
			requireCandidates(c)
			return took
		}
		c.Sleep(step)
	}
	c.T().Errorf("the fleet has not recovered after %v", giveUpAfter)
	return took
}

// requireCandidates ends the test unless there is a key for each client. A fleet that is stuck would cost little.
func requireCandidates(c *cluster) {
	client, _ := c.Client(fmt.Sprint("inspector at ", c.Now()))
	resp, err := client.Get(c.T().Context(), name+"/", clientv3.WithPrefix(), clientv3.WithCountOnly())
	require.NoError(c.T(), err)
	require.GreaterOrEqual(c.T(), resp.Count, int64(clients), "candidates")
}
