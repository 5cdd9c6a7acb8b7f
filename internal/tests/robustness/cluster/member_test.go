//go:build check

package cluster

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/tests/robustness/workload"
)

func TestMemberThatHasStoppedItselfReadsNothing(t *testing.T) {
	c, err := Start(Config{Plan: workload.Plan{Slack: time.Minute}, Dir: t.TempDir()})
	require.NoError(t, err)
	defer c.Close()
	client := c.etcd.MemberClient(t, 0)
	_, err = client.Put(t.Context(), "key", "")
	require.NoError(t, err)

	c.etcd.Running(0).HardStop()
	_, err = client.Txn(t.Context()).Then(clientv3.OpGet("key", clientv3.WithSerializable())).Commit()
	require.ErrorIs(t, err, rpctypes.ErrStopped)
}
