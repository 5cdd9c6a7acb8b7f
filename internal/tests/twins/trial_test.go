package twins

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/tests/library"
)

const (
	// unmeasured is for how long a fault lasts before the minute that is measured. Sessions end and pauses grow meanwhile.
	unmeasured = 2 * time.Minute
	// longestRecovery ends the wait for a recovery.
	longestRecovery = time.Minute
)

// Another process holds the taken names, and leads the election, whose value it changes when the fault ends.
const (
	allLocks   = "locks/"
	election   = "election"
	valueAfter = "after"
)

func takenName(i int) string { return allLocks + "taken/" + strconv.Itoa(i) }

func freeName(i int) string { return allLocks + "free/" + strconv.Itoa(i) }

// A trial is one cell of TestLoad with one package.
type trial struct {
	incident
	lib    library.Library
	client *clientv3.Client
	ctx    context.Context // of all calls; it has a permit

	t       *testing.T
	other   *clientv3.Client // of the other process, which meets no fault
	tasks   sync.WaitGroup
	running atomic.Int64 // calls
}

// measure returns the load of a trial.
func measure(t *testing.T, lib library.Library, c loadCell) (result load) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		life, exit := context.WithCancel(t.Context())
		began, begin := context.WithCancel(life)
		ended, end := context.WithCancel(life)
		defer begin()
		defer end()
		tr := &trial{
			incident: incident{c.fault, began, ended},
			lib:      lib,
			ctx:      c.kind.withPermit(life, time.Now().Add(never)),
			t:        t,
		}

		if c.kind.password {
			enableAuth(t, etcd)
		}
		m := new(meter)
		tr.other = (&gateway{kind: kind{password: c.kind.password}, meter: new(meter)}).connect(t, etcd, 0)
		tr.client = (&gateway{kind: c.kind, meter: m, incident: tr.incident}).connect(t, etcd, nearby)
		defer tr.close(exit)

		lease := tr.takeNames(c.calls)
		tr.startCalls(c)
		time.Sleep(ttl / 2) // opens the stream of renewals

		begin()
		tr.endure(unmeasured)
		m.take()
		tr.endure(time.Minute)
		result = m.take()

		tr.extendLeases()
		end()
		result.recovery = tr.timeRecovery(lease)
	})
	return result
}

// close ends the calls that have not recovered, and the clients.
func (tr *trial) close(exit context.CancelFunc) {
	exit()
	tr.client.Close()
	tr.other.Close()
	tr.tasks.Wait()
	time.Sleep(5 * time.Second) // for goroutines that are in a pause
}

// takeNames lets the other process take n names and lead the election. It returns the lease of those names.
func (tr *trial) takeNames(n int) clientv3.LeaseID {
	lease, err := tr.other.Grant(tr.t.Context(), int64(never.Seconds()))
	require.NoError(tr.t, err)
	for i := range n {
		tr.put(takenName(i)+"/other", "", clientv3.WithLease(lease.ID))
	}
	tr.put(election+"/other", "before")
	return lease.ID
}

func (tr *trial) put(key, value string, opts ...clientv3.OpOption) {
	_, err := tr.other.Put(tr.t.Context(), key, value, opts...)
	require.NoError(tr.t, err)
}

// startCalls starts all calls at once. If no fault follows, it starts them in up to twenty groups that are minutes apart,
// which shows whether streams pile up.
func (tr *trial) startCalls(c loadCell) {
	group, apart := max(c.calls/20, 1), 3*time.Minute
	if c.kind.password {
		apart *= 2 // longer than an auth token lasts
	}

	call := c.activity.start(tr)
	for i := range c.calls {
		tr.running.Add(1)
		tr.tasks.Go(func() {
			defer tr.running.Add(-1)
			call(i)
		})
		if !tr.harmful() && (i+1)%group == 0 {
			time.Sleep(apart)
		}
	}
}

// endure lets d of the fault pass.
func (tr *trial) endure(d time.Duration) {
	const step = ttl * 2 / 3
	for range d / step {
		tr.extendLeases()
		time.Sleep(step)
	}
}

// extendLeases renews all leases, if etcd would let none expire during the fault.
func (tr *trial) extendLeases() {
	if !tr.unreachable {
		return
	}
	ctx, cancel := context.WithCancel(tr.t.Context())
	defer cancel()

	list, err := tr.other.Leases(ctx)
	require.NoError(tr.t, err)
	stream, err := clientv3.RetryLeaseClient(tr.other).LeaseKeepAlive(ctx)
	require.NoError(tr.t, err)
	for _, lease := range list.Leases {
		require.NoError(tr.t, stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease.ID)}))
		_, err := stream.Recv()
		require.NoError(tr.t, err)
	}
}

// timeRecovery lets the other process release its names and change its value. It returns how long it then takes until all calls
// have returned and no lock has a key, but at most longestRecovery.
func (tr *trial) timeRecovery(lease clientv3.LeaseID) (took time.Duration) {
	since := time.Now()
	_, err := tr.other.Revoke(tr.t.Context(), lease)
	require.NoError(tr.t, err)
	tr.put(election+"/other", valueAfter)

	for took < longestRecovery && (tr.running.Load() > 0 || tr.hasKeys()) {
		time.Sleep(max(100*ms, took/20))
		took = min(time.Since(since), longestRecovery)
	}
	return took
}

func (tr *trial) hasKeys() bool {
	resp, err := tr.other.Get(tr.t.Context(), allLocks, clientv3.WithPrefix(), clientv3.WithCountOnly())
	require.NoError(tr.t, err)
	return resp.Count > 0
}
