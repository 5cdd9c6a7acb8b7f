//go:build check

package proxies

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest"
)

// fault is what happens to the victim, which is a member that the client uses.
type fault struct {
	name   string
	inject func(t *testing.T, cluster *etcdtest.Cluster, victim int) (repair func() error)
	leads  bool // the victim is etcd's leader
	hangs  bool // the victim accepts requests, and doesn't answer them
}

var faults = []fault{
	{name: "dead leader", inject: kill, leads: true},
	{name: "frozen leader", inject: freeze, leads: true, hangs: true},
	{name: "frozen follower", inject: freeze, hangs: true},
	{name: "full store", inject: fill},
}

// prepare makes the victim the leader or a follower.
func (f fault) prepare(t *testing.T, cluster *etcdtest.Cluster, victim int) {
	t.Helper()
	leader := victim
	if !f.leads {
		leader = (victim + 1) % members
	}
	require.NoError(t, cluster.MoveLeader(leader))
}

func kill(_ *testing.T, cluster *etcdtest.Cluster, victim int) (repair func() error) {
	cluster.Stop(victim)
	return cluster.Mend
}

func freeze(t *testing.T, cluster *etcdtest.Cluster, victim int) (repair func() error) {
	require.NoError(t, etcdtest.Suspend(cluster.Process(victim)))

	// The victim is not resumed, because in old releases of etcd, a former leader that wakes up may revoke live leases.
	return func() error { return cluster.Restart(victim) }
}

// fill raises the alarm that each member raises when it reaches its quota.
func fill(t *testing.T, cluster *etcdtest.Cluster, victim int) (repair func() error) {
	client := cluster.MemberClient(t, victim)
	for _, id := range memberIDs(t, cluster) {
		alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: id, Alarm: pb.AlarmType_NOSPACE}
		_, err := pb.NewMaintenanceClient(client.ActiveConnection()).Alarm(t.Context(), alarm)
		require.NoError(t, err)
	}
	_, err := client.Put(t.Context(), "key", "")
	require.ErrorIs(t, err, rpctypes.ErrNoSpace)

	return func() error {
		_, err := client.AlarmDisarm(t.Context(), &clientv3.AlarmMember{})
		return err
	}
}

// memberIDs returns the IDs of the members, in the order of their endpoints.
func memberIDs(t *testing.T, cluster *etcdtest.Cluster) []uint64 {
	t.Helper()
	client := cluster.Client(t)
	var ids []uint64
	for _, endpoint := range cluster.Endpoints() {
		status, err := client.Status(t.Context(), endpoint)
		require.NoError(t, err)
		ids = append(ids, status.Header.MemberId)
	}
	return ids
}
