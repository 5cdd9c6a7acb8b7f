package bench

import (
	"context"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest"
)

// A fleet is a set of replicas in one election, and the cluster that they have to themselves.
type fleet struct {
	program     program
	size        int
	observe     bool
	anyLeader   bool // the fleet may settle with another leader than the first replica
	cluster     cluster
	emptyMemory float64      // of the server, before the first replica
	replicas    []*replica   // in the order of the queue
	started     int          // including those that have been stopped
	events      atomic.Int64 // that the watches of all replicas have received
}

// A replica stands for a process. It has its own client and connection.
type replica struct {
	id      string
	link    link
	client  *clientv3.Client
	leading atomic.Bool
	leader  func() string // the last one that it has observed
	cancel  context.CancelFunc
	running *etcdtest.Call
}

func newFleet(b *testing.B, s Setup, p program, size int, observe bool) *fleet {
	f := &fleet{program: p, size: size, observe: observe, cluster: startCluster(b, s)}
	f.emptyMemory = f.cluster.liveMemory(b)
	b.Cleanup(func() {
		for _, r := range f.replicas { // first, so that the leadership isn't handed through the whole queue
			r.client.Close()
		}
		for _, r := range f.replicas {
			r.cancel()
		}
		for _, r := range f.replicas {
			<-r.running.Done()
		}
	})
	return f
}

// spread calls f n times, evenly over the period. After a slow call it catches up.
func spread(n int, period time.Duration, f func(i int)) {
	start := time.Now()
	for i := range n {
		time.Sleep(time.Until(start.Add(period * time.Duration(i) / time.Duration(n))))
		f(i)
	}
}

func (f *fleet) start(b *testing.B, period time.Duration) {
	spread(f.size, period, func(int) { f.add(b) })
}

// replace replaces n standbys from all over the queue, except for those that are going to lead.
func (f *fleet) replace(b *testing.B, n int, period time.Duration) {
	standbys := slices.Clone(f.replicas[leaderChanges+1:])
	spread(n, period, func(i int) {
		f.stop(b, standbys[i*len(standbys)/n])
		f.add(b)
	})
}

func (f *fleet) disconnect(*testing.B) {
	for _, r := range f.replicas {
		r.link.disconnect()
	}
}

func (f *fleet) stopLeader(b *testing.B) { f.stop(b, f.replicas[0]) }

// add starts a replica, and waits until it is in the queue.
func (f *fleet) add(b *testing.B) {
	r := &replica{id: strconv.Itoa(f.started), link: link{events: &f.events}}
	config := etcdtest.ClientConfig(f.cluster.admin.Endpoints()...)
	config.DialOptions = r.link.dialOptions()
	config.Username = f.cluster.user
	config.Password = f.cluster.password
	if f.program.configure != nil {
		f.program.configure(&config)
	}
	var err error
	r.client, err = clientv3.New(config)
	require.NoError(b, err)

	var ctx context.Context
	ctx, r.cancel = context.WithCancel(context.Background()) // b's would end before the clients are closed
	run := f.program.prepare(r, f.observe)
	r.running = etcdtest.Go(func() error { return run(ctx) })
	f.replicas, f.started = append(f.replicas, r), f.started+1
	f.await(b, r)
}

// stop shuts a replica down in an orderly way.
func (f *fleet) stop(b *testing.B, r *replica) {
	r.cancel()
	require.ErrorIs(b, r.running.Wait(b), context.Canceled)
	r.client.Close()
	f.replicas = slices.DeleteFunc(f.replicas, func(other *replica) bool { return other == r })
}

func (f *fleet) settle(b *testing.B) {
	for _, r := range f.replicas {
		f.await(b, r)
	}
}

// await waits until a replica has settled. It asks only the replica, because a request would cost etcd time.
func (f *fleet) await(b *testing.B, r *replica) {
	etcdtest.Eventually(b, func() bool { return !r.running.Running() || f.settled(r) },
		"replica %s of %s has settled", r.id, f.program.name)
	require.True(b, r.running.Running(), "replica %s of %s has ended: %v", r.id, f.program.name, r.running.Err())
}

// settled reports whether a replica leads or waits as it should, knows the leader if it observes, and
// expects no response. With either library, it takes at least one watch to wait, and one to observe.
func (f *fleet) settled(r *replica) bool {
	leader := f.leader()
	var watches int64
	if r != leader {
		watches++
	}
	if f.observe {
		watches++
	}
	return r.leading.Load() == (r == leader) && (!f.observe || r.leader() == leader.id) &&
		r.link.watches.Load() >= watches && r.link.requests.Load() == 0
}

// leader returns the replica that all have to agree on.
func (f *fleet) leader() *replica {
	if f.anyLeader {
		for _, r := range f.replicas {
			if r.leading.Load() {
				return r
			}
		}
	}
	return f.replicas[0]
}

func (f *fleet) memoryPerReplica(b *testing.B) float64 {
	return (f.cluster.liveMemory(b) - f.emptyMemory) / float64(len(f.replicas))
}
