package api_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// electionFixture is a test of one election.
type electionFixture struct {
	name     string
	client   *clientv3.Client
	faults   *fault.Faults // of client
	session  *concurrency.Session
	election *concurrency.Election
	outside  *clientv3.Client // another client, without faults
}

func newElectionFixture(tb testing.TB, c *etcdtest.Cluster) *electionFixture {
	tb.Helper()
	client, faults := intercepted(tb, c.Endpoints()...)
	return newElectionFixtureOf(tb, client, faults, c.Client(tb))
}

// newVirtualElection is newElectionFixture in virtual time.
func newVirtualElection(bubble *virtual.Bubble) *electionFixture {
	inside, _, faults := interceptedIn(bubble, "inside")
	outside, _ := bubble.Client("outside")
	return newElectionFixtureOf(bubble.T(), inside, faults, outside)
}

func newElectionFixtureOf(tb testing.TB, client *clientv3.Client, faults *fault.Faults, outside *clientv3.Client) *electionFixture {
	tb.Helper()
	b := &electionFixture{name: prefix(tb), client: client, faults: faults, outside: outside}
	b.session = session(tb, b.client)
	b.election = b.handle()
	return b
}

// handle returns another handle of the session.
func (b *electionFixture) handle() *concurrency.Election {
	return concurrency.NewElection(b.session, b.name)
}

// rival returns a handle of another session on the outside client.
func (b *electionFixture) rival(tb testing.TB) *concurrency.Election {
	tb.Helper()
	return concurrency.NewElection(session(tb, b.outside), b.name)
}

// wins makes e the leader.
func (b *electionFixture) wins(tb testing.TB, e *concurrency.Election, value string) {
	tb.Helper()
	require.NoError(tb, e.Campaign(context.Background(), value))
}

// waits starts a Campaign and returns when there are n candidates.
func (b *electionFixture) waits(
	tb testing.TB, ctx context.Context, e *concurrency.Election, value string, n int,
) *etcdtest.Call {
	tb.Helper()
	call := etcdtest.Go(func() error { return e.Campaign(ctx, value) })
	b.waitKeys(tb, n)
	return call
}

// waitKeys waits until there are n candidates.
func (b *electionFixture) waitKeys(tb testing.TB, n int) []*mvccpb.KeyValue {
	tb.Helper()
	return etcdtest.WaitKeys(tb, b.outside, b.name+"/", n)
}

// head returns the key of the leader at a revision; 0 is the present.
func (b *electionFixture) head(tb testing.TB, rev int64) *mvccpb.KeyValue {
	tb.Helper()
	opts := append(clientv3.WithFirstCreate(), clientv3.WithRev(rev))
	resp, err := b.outside.Get(context.Background(), b.name+"/", opts...)
	require.NoError(tb, err)
	require.Len(tb, resp.Kvs, 1)
	return resp.Kvs[0]
}

// leads checks that e leads with the value.
func (b *electionFixture) leads(tb testing.TB, e *concurrency.Election, value string) {
	tb.Helper()
	kv := b.head(tb, 0)
	require.Equal(tb, e.Key(), string(kv.Key))
	require.Equal(tb, e.Rev(), kv.CreateRevision)
	require.Equal(tb, value, string(kv.Value))
}

// delete deletes a key with the outside client.
func (b *electionFixture) delete(tb testing.TB, key string) {
	tb.Helper()
	resp, err := b.outside.Delete(context.Background(), key)
	require.NoError(tb, err)
	require.EqualValues(tb, 1, resp.Deleted)
}

// virtualElectionTest runs a test in virtual time, on a server of its own.
func virtualElectionTest(t *testing.T, test func(t *testing.T, b *electionFixture)) {
	t.Helper()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) { test(b.T(), newVirtualElection(b)) })
}
