// Package services tests the lock and election services that every etcd server offers over gRPC and, through its
// gateway, over HTTP. They are built on the package concurrency of etcd's client module.
//
// "go test" shows how the services behave with that package. "make etcd-tests" uses the modules written by
// internal/tools/swap to build etcd on this package instead, and the same tests have to pass.
package services

import (
	"context"
	"flag"
	"fmt"
	"net/http"
	"os"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	upstream "go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/stackdump"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

// bound is how long a test waits for an answer. No healthy server needs that long.
const bound = 30 * time.Second

// name is the name of the lock, or of the election, in every test.
const name = "name"

var swapped = flag.Bool("swapped", false, "etcd is built on this package")

func TestMain(m *testing.M) {
	flag.Parse()
	on := reflect.TypeFor[upstream.Session]()
	if *swapped != (on == reflect.TypeFor[concurrency.Session]()) {
		fmt.Fprintf(os.Stderr, "-swapped=%v, and etcd has been built on %s\n", *swapped, on.PkgPath())
		os.Exit(1)
	}
	// The tests need the services of the embedded server, not those of a binary.
	if err := os.Unsetenv("ETCD_BINARY"); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// arena is a test with an etcd server and clients of its services.
type arena struct {
	*testing.T
	client   *clientv3.Client
	lock     v3lockpb.LockClient
	election v3electionpb.ElectionClient
}

// overEach runs a test over gRPC and over HTTP.
func overEach(t *testing.T, test func(a *arena)) {
	for _, how := range []string{"gRPC", "HTTP"} {
		t.Run(how, func(t *testing.T) {
			// The goroutines of etcd's client remain with either package, because etcd never closes the client of its services.
			t.Cleanup(func() {
				etcdtest.Eventually(t, func() bool { return len(stackdump.Library()) == 0 }, "the goroutines of this package end")
			})
			cluster := etcdtest.New(t)
			client := cluster.Client(t)
			var conn grpc.ClientConnInterface = client.ActiveConnection()
			if how == "HTTP" {
				conn = gateway(cluster.Endpoint(0))
				t.Cleanup(http.DefaultClient.CloseIdleConnections)
			}
			test(&arena{
				T: t, client: client,
				lock: v3lockpb.NewLockClient(conn), election: v3electionpb.NewElectionClient(conn),
			})
		})
	}
}

// context returns a context that ends after bound, so that a call without an answer fails the test.
func (a *arena) context() context.Context {
	ctx, cancel := context.WithTimeout(a.Context(), bound)
	a.Cleanup(cancel)
	return ctx
}

// lease grants a lease that is not renewed.
func (a *arena) lease(ttl int64) int64 {
	a.Helper()
	resp, err := a.client.Grant(a.context(), ttl)
	require.NoError(a, err)
	return int64(resp.ID)
}

func (a *arena) revoke(lease int64) {
	a.Helper()
	_, err := a.client.Revoke(a.context(), clientv3.LeaseID(lease))
	require.NoError(a, err)
}

// queue waits until the queue has n keys, and returns them, the oldest first.
func (a *arena) queue(n int) []*mvccpb.KeyValue {
	a.Helper()
	return etcdtest.WaitKeys(a, a.client, name+"/", n)
}

// takes locks with a lease and returns the key.
func (a *arena) takes(lease int64) []byte {
	a.Helper()
	resp, err := a.lock.Lock(a.context(), &v3lockpb.LockRequest{Name: []byte(name), Lease: lease})
	require.NoError(a, err)
	return resp.Key
}

// waits starts a Lock with a lease, and returns when it waits as the n-th in the queue.
func (a *arena) waits(ctx context.Context, lease int64, n int) *etcdtest.Call {
	a.Helper()
	call := etcdtest.Go(func() error {
		_, err := a.lock.Lock(ctx, &v3lockpb.LockRequest{Name: []byte(name), Lease: lease})
		return err
	})
	a.queue(n)
	require.True(a, call.Running())
	require.Equal(a, *swapped, len(stackdump.Library()) > 0, "the call waits in this package")
	return call
}

func (a *arena) unlock(key []byte) {
	a.Helper()
	_, err := a.lock.Unlock(a.context(), &v3lockpb.UnlockRequest{Key: key})
	require.NoError(a, err)
}

func TestLock(t *testing.T) {
	overEach(t, func(a *arena) {
		lease := a.lease(60)
		resp, err := a.lock.Lock(a.context(), &v3lockpb.LockRequest{Name: []byte(name), Lease: lease})
		require.NoError(a, err)
		held := a.queue(1)[0]
		require.Equal(a, fmt.Sprintf("%s/%x", name, lease), string(held.Key))
		require.Equal(a, lease, held.Lease)
		require.Equal(a, string(held.Key), string(resp.Key))
		require.Equal(a, held.CreateRevision, resp.Header.Revision)

		require.Equal(a, resp.Key, a.takes(lease), "the owner does not wait for itself")
		require.Equal(a, held, a.queue(1)[0])
		a.unlock(resp.Key)
		a.queue(0)
	})
}

func TestLockWithoutALease(t *testing.T) {
	overEach(t, func(a *arena) {
		key := a.takes(0)
		require.NotZero(a, a.queue(1)[0].Lease)
		a.unlock(key)
		a.queue(0)
	})
}

func TestLockWaitsForUnlock(t *testing.T) {
	overEach(t, func(a *arena) {
		held := a.takes(a.lease(60))
		second := a.waits(a.context(), a.lease(60), 2)
		third := a.waits(a.context(), a.lease(60), 3)

		a.unlock(held)
		require.NoError(a, second.Wait(a))
		keys := a.queue(2)
		require.True(a, third.Running())
		a.unlock(keys[0].Key)
		require.NoError(a, third.Wait(a))
		require.Equal(a, keys[1:], a.queue(1))
	})
}

func TestLockOnALeaseThatRunsOut(t *testing.T) {
	testsize.Large(t)
	overEach(t, func(a *arena) {
		held := a.takes(a.lease(2))
		call := a.waits(a.context(), a.lease(60), 2)
		require.NoError(a, call.Wait(a))
		require.NotEqual(a, held, a.queue(1)[0].Key)
	})
}

func TestLockOnALeaseThatDoesNotExist(t *testing.T) {
	overEach(t, func(a *arena) {
		_, err := a.lock.Lock(a.context(), &v3lockpb.LockRequest{Name: []byte(name), Lease: 12345})
		require.ErrorContains(a, err, "requested lease not found")
		a.queue(0)
	})
}

func TestLockOfAWaiterWhoseLeaseIsRevoked(t *testing.T) {
	overEach(t, func(a *arena) {
		held, lease := a.takes(a.lease(60)), a.lease(60)
		call := a.waits(a.context(), lease, 2)
		a.revoke(lease)
		if *swapped { // upstream's package notices it only when the lock is released
			require.ErrorContains(a, call.Wait(a), "session is expired")
		}
		require.Equal(a, held, a.queue(1)[0].Key)
		a.unlock(held)
		require.ErrorContains(a, call.Wait(a), "session is expired")
		a.queue(0)
	})
}

func TestLockThatIsGivenUp(t *testing.T) {
	overEach(t, func(a *arena) {
		held := a.takes(a.lease(60))
		ctx, cancel := context.WithCancel(a.context())
		given := a.waits(ctx, a.lease(60), 2)
		next := a.waits(a.context(), a.lease(60), 3)
		cancel()
		require.Error(a, given.Wait(a))
		keys := a.queue(2)
		require.Equal(a, held, keys[0].Key)
		require.True(a, next.Running())
		a.unlock(held)
		require.NoError(a, next.Wait(a))
		require.Equal(a, keys[1:], a.queue(1))
	})
}

// campaigns starts a Campaign with a lease, and returns when it is the n-th in the queue. The leader's key is set
// when the call has returned nil.
func (a *arena) campaigns(lease int64, value string, n int) (*etcdtest.Call, *v3electionpb.LeaderKey) {
	a.Helper()
	leader := &v3electionpb.LeaderKey{}
	call := etcdtest.Go(func() error {
		resp, err := a.election.Campaign(a.context(), &v3electionpb.CampaignRequest{
			Name: []byte(name), Lease: lease, Value: []byte(value),
		})
		if err == nil {
			leader.Name, leader.Key, leader.Rev, leader.Lease = resp.Leader.Name, resp.Leader.Key, resp.Leader.Rev, resp.Leader.Lease
		}
		return err
	})
	a.queue(n)
	return call, leader
}

// wins campaigns without a competitor.
func (a *arena) wins(lease int64, value string) *v3electionpb.LeaderKey {
	a.Helper()
	call, leader := a.campaigns(lease, value, 1)
	require.NoError(a, call.Wait(a))
	return leader
}

// leads checks that Leader returns this key and value.
func (a *arena) leads(key *v3electionpb.LeaderKey, value string) {
	a.Helper()
	resp, err := a.election.Leader(a.context(), &v3electionpb.LeaderRequest{Name: []byte(name)})
	require.NoError(a, err)
	require.Equal(a, value, string(resp.Kv.Value))
	require.Equal(a, string(key.Key), string(resp.Kv.Key))
	require.Equal(a, key.Rev, resp.Kv.CreateRevision)
}

func (a *arena) proclaim(leader *v3electionpb.LeaderKey, value string) error {
	_, err := a.election.Proclaim(a.context(), &v3electionpb.ProclaimRequest{Leader: leader, Value: []byte(value)})
	return err
}

func (a *arena) resign(leader *v3electionpb.LeaderKey) {
	a.Helper()
	_, err := a.election.Resign(a.context(), &v3electionpb.ResignRequest{Leader: leader})
	require.NoError(a, err)
}

func TestLeaderWhereNobodyLeads(t *testing.T) {
	overEach(t, func(a *arena) {
		_, err := a.election.Leader(a.context(), &v3electionpb.LeaderRequest{Name: []byte(name)})
		require.ErrorContains(a, err, "election: no leader")
	})
}

func TestElection(t *testing.T) {
	overEach(t, func(a *arena) {
		lease := a.lease(60)
		first := a.wins(lease, "first")
		head := a.queue(1)[0]
		require.Equal(a, name, string(first.Name))
		require.Equal(a, string(head.Key), string(first.Key))
		require.Equal(a, head.CreateRevision, first.Rev)
		require.Equal(a, lease, first.Lease)
		a.leads(first, "first")

		call, second := a.campaigns(a.lease(60), "second", 2)
		require.True(a, call.Running())
		require.NoError(a, a.proclaim(first, "first, anew"))
		a.leads(first, "first, anew")

		a.resign(first)
		require.NoError(a, call.Wait(a))
		a.leads(second, "second")
		require.ErrorContains(a, a.proclaim(first, "first, too late"), "election: not leader")
		a.leads(second, "second")
		a.resign(second)
		a.queue(0)
	})
}

func TestElectionOfALeaderWhoseLeaseEnds(t *testing.T) {
	testsize.Large(t)
	overEach(t, func(a *arena) {
		revoked, expires := a.lease(60), a.lease(2)
		first := a.wins(revoked, "revoked")
		a.leads(first, "revoked")
		call, second := a.campaigns(expires, "expires", 2)
		a.revoke(revoked)
		require.NoError(a, call.Wait(a))
		require.Equal(a, expires, second.Lease)
		// The second lease may expire before the third candidate has joined, so the test does not wait for two keys.
		third := etcdtest.Go(func() error {
			_, err := a.election.Campaign(a.context(), &v3electionpb.CampaignRequest{
				Name: []byte(name), Lease: a.lease(60), Value: []byte("third"),
			})
			return err
		})
		require.NoError(a, third.Wait(a))
		require.Equal(a, "third", string(a.queue(1)[0].Value))
	})
}

func TestObserve(t *testing.T) {
	overEach(t, func(a *arena) {
		ctx, cancel := context.WithCancel(a.context())
		defer cancel()
		observed, err := a.election.Observe(ctx, &v3electionpb.LeaderRequest{Name: []byte(name)})
		require.NoError(a, err)
		sees := func(value string, leader *v3electionpb.LeaderKey) {
			a.Helper()
			resp, err := observed.Recv()
			require.NoError(a, err)
			require.Equal(a, value, string(resp.Kv.Value))
			require.Equal(a, string(leader.Key), string(resp.Kv.Key))
		}
		first := a.wins(a.lease(60), "first")
		sees("first", first)
		require.NoError(a, a.proclaim(first, "first, anew"))
		sees("first, anew", first)

		call, second := a.campaigns(a.lease(60), "second", 2)
		a.resign(first)
		require.NoError(a, call.Wait(a))
		sees("second", second)
		cancel()
		_, err = observed.Recv()
		require.Error(a, err)
	})
}
