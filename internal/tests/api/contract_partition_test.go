package api_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

// partitionedCluster is a cluster of three members, one of which can be cut off from the others.
type partitionedCluster struct {
	*etcdtest.Cluster
	member   int              // the one that can be cut off
	mainland *clientv3.Client // a client of the others
}

// newPartitionedCluster starts the cluster. The member is the leader or a follower.
func newPartitionedCluster(tb testing.TB, leader bool) *partitionedCluster {
	tb.Helper()
	c := etcdtest.New(tb, etcdtest.Members(3), etcdtest.PeerProxies())
	member := c.Leader()
	if !leader {
		member = (member + 1) % 3
	}
	others := slices.Delete(c.Endpoints(), member, member+1)
	return &partitionedCluster{Cluster: c, member: member, mainland: c.Dial(tb, others...)}
}

// options are those of sessions on the member. The margin allows for a leader that is cut off and
// steps down late, because the machine stalls.
func (i *partitionedCluster) options() []concurrency.SessionOption {
	return []concurrency.SessionOption{concurrency.WithTTL(shortTTL), concurrency.WithSafetyMargin(time.Second)}
}

// lockTest returns a test whose client is connected to the member, and whose outside client is connected to the others.
func (i *partitionedCluster) lockTest(tb testing.TB) *lockTest {
	tb.Helper()
	l := &lockTest{name: prefix(tb), outside: i.mainland}
	l.client, l.faults = intercepted(tb, i.Endpoint(i.member))
	l.session = session(tb, l.client, i.options()...)
	l.mutex = l.handle()
	return l
}

// part cuts the member off until rejoin or the end of the test.
func (i *partitionedCluster) part(tb testing.TB) {
	tb.Helper()
	require.NoError(tb, i.Isolate(i.member))
	tb.Cleanup(func() { i.Rejoin(i.member) }) // sessions and clients are closed after that
}

func (i *partitionedCluster) rejoin(tb testing.TB) {
	tb.Helper()
	require.NoError(tb, i.Rejoin(i.member))
}

// eachPartition runs a test with a follower that is cut off, and with a leader, which steps down only after an election timeout.
// It needs embedded members.
func eachPartition(t *testing.T, test func(t *testing.T, i *partitionedCluster)) {
	t.Helper()
	if !server(t).Embedded() {
		return
	}
	for where, leader := range map[string]bool{"a follower": false, "the leader": true} {
		t.Run("on "+where, func(t *testing.T) {
			t.Parallel()
			test(t, newPartitionedCluster(t, leader))
		})
	}
}

// takeOver starts an acquisition, which fails if it succeeds while the former holder's context
// reports no error. Err reads the clock, so unlike Done it does not depend on a timer.
func takeOver(tb testing.TB, rival holder, former context.Context) *etcdtest.Call {
	return etcdtest.Go(func() error {
		err := rival.take(tb.Context())
		if former.Err() == nil {
			return errors.Join(err, errors.New("the former holder has not been notified"))
		}
		return err
	})
}

// tookOver waits for a takeOver. That has no limit, because each election among the members of a busy
// machine gives the former holder's lease another TTL.
func tookOver(call *etcdtest.Call) error {
	<-call.Done()
	return call.Err()
}

// The member to which the holder is connected answers, but nothing that takes a quorum.
func TestPartition_CancelsCtx(t *testing.T) {
	testsize.Large(t)
	t.Parallel()
	eachPartition(t, func(t *testing.T, i *partitionedCluster) {
		l := i.lockTest(t)
		h, rival := lockOf(l.session, l.name), lockOf(session(t, l.outside), l.name)
		require.NoError(t, h.take(t.Context()))
		ctx := h.Ctx()
		l.watched(t, 1)
		call := takeOver(t, rival, ctx)
		l.waitKeys(t, 2)
		i.part(t)
		require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
		require.False(t, time.Now().Before(l.session.Deadline()), "too early")
		require.NoError(t, tookOver(call))
		i.rejoin(t)
		require.NoError(t, h.giveBack(t.Context()))
		require.NoError(t, rival.Ctx().Err(), "what the former holder does is nothing to it")
		l.waitKeys(t, 1)
	})
}
