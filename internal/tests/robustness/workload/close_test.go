package workload

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

type stuckWatcher struct {
	clientv3.Watcher
	freed chan struct{}
}

func (w stuckWatcher) Close() error {
	<-w.freed
	return nil
}

func TestCloseClient_GivesUpOnlyOnAWrappedWatcherWithAPassword(t *testing.T) {
	for _, c := range []struct {
		name         string
		wrapped      bool
		user         string
		takes, waits time.Duration
		counted      int
	}{
		{"NotWrapped", false, "service", time.Hour, time.Hour, 0},
		{"NoPassword", true, "", time.Hour, time.Hour, 0},
		{"Stuck", true, "service", time.Hour, closePatience, 1},
		{"NotStuck", true, "service", time.Millisecond, time.Millisecond, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				freed := make(chan struct{})
				time.AfterFunc(c.takes, func() { close(freed) })
				run := &Run{Plan: Plan{Setup: Setup{WrappedWatcher: c.wrapped}}, rec: history.NewRecorderSince(time.Now())}
				n := &Node{Run: run, Name: "client-0", client: clientv3.NewCtxClient(t.Context())}
				n.client.Watcher, n.client.Username = stuckWatcher{freed: freed}, c.user

				n.closeClient()
				waited := run.Now()
				<-freed

				require.Equal(t, c.waits, waited)
				require.Equal(t, c.counted, run.Count().Faults[stuckClose])
			})
		})
	}
}

func TestCloseClient_LetsAProcessEndInTime(t *testing.T) {
	run := &Run{Plan: Plan{TTLs: []int{1}}}
	require.Less(t, closePatience, run.settling())
}
