//go:build check

package proxies

import (
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	wire "example.com/etcd/concurrency/internal/etcdtest/fault"
)

func TestCommitsAreAppliedOnce(t *testing.T) { eachCase(t, payThrough) }

// payThrough makes payments behind a proxy before, during and after a fault. The fault begins when the victim has
// applied commits whose responses have not reached the proxy.
func payThrough(t *testing.T, s setup, f fault) {
	cluster := s.cluster
	links, endpoints := linkTo(t, s.endpoints)
	client := connect(t, s.startProxy(t, endpoints))
	if s.proxy.checksHealth {
		waitChecked(t, cluster)
	}

	before := pay(t, client, "before", func() {})
	require.NoError(t, before.wait(t))
	victim := slices.Index(memberIDs(t, cluster), before.payments[0].member)
	f.prepare(t, cluster, victim)
	link, survivor := links[victim], cluster.MemberClient(t, (victim+1)%members)

	inFlight := payUnanswered(t, client, link)
	etcdtest.WaitKeys(t, survivor, inFlight.name+"/", batchSize)
	require.True(t, inFlight.running(), "no commit is in flight")

	link.StallUp() // or a request to a dead victim would break the link early
	repair := f.inject(t, cluster, victim)
	during := pay(t, client, "during", func() {})
	dead := cluster.Process(victim) == nil
	if dead {
		// A repetition would be lost, and so go unnoticed, if it were forwarded to the dead leader.
		require.NotEqual(t, -1, cluster.Leader())
		link.Cut()
	}
	if !f.hangs {
		link.Resume()
	}
	inFlightErr, duringErr := inFlight.wait(t), during.wait(t)

	link.Resume()
	require.NoError(t, repair())
	after := pay(t, client, "after", func() {})
	require.NoError(t, after.wait(t))

	for _, b := range []batch{before, inFlight, during, after} {
		b.audit(t, survivor)
	}
	if dead || f.hangs {
		require.ErrorIs(t, inFlightErr, concurrency.ErrCommitUnknown, "the victim's responses were lost")
	} else {
		require.NoError(t, inFlightErr)
		require.ErrorIs(t, duringErr, rpctypes.ErrNoSpace)
	}
}

// linkTo puts a link that can hold responses back in front of each target.
func linkTo(t *testing.T, targets []string) (links []*wire.Proxy, endpoints []string) {
	t.Helper()
	for _, target := range targets {
		link, err := wire.NewProxy(target)
		require.NoError(t, err)
		t.Cleanup(link.Close)
		links, endpoints = append(links, link), append(endpoints, link.Endpoint())
	}
	return links, endpoints
}

// waitChecked waits until each member has passed two health checks. Before that, HAProxy takes one out without
// waiting for three to fail.
func waitChecked(t *testing.T, cluster *etcdtest.Cluster) {
	t.Helper()
	for i := range members {
		etcdtest.Eventually(t, func() bool {
			passed, err := cluster.Metric(i, "etcd_server_health_success")
			require.NoError(t, err)
			return passed >= 2
		}, "member %d has passed two health checks", i)
	}
}

// payUnanswered starts a batch, and stalls the responses on link between the batch's reads and its commits.
func payUnanswered(t *testing.T, client *clientv3.Client, link *wire.Proxy) batch {
	t.Helper()
	var reads atomic.Int64
	stalled := make(chan struct{})
	defer close(stalled)
	b := pay(t, client, "in flight", func() {
		reads.Add(1)
		<-stalled
	})
	etcdtest.Eventually(t, func() bool { return reads.Load() == batchSize }, "all payments have read")
	link.StallDown()
	return b
}
