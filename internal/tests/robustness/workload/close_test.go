package workload

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/etcdtest"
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

// nodeWithAPassword returns a node in the only setup that can meet the deadlock of etcd's Watcher.
func nodeWithAPassword(t *testing.T) *Node {
	run := &Run{Plan: Plan{Setup: Setup{WrappedWatcher: true}}, rec: history.NewRecorderSince(time.Now())}
	n := &Node{Run: run, Name: "client-0", client: clientv3.NewCtxClient(t.Context())}
	n.client.Username = "service"
	return n
}

func TestCloseClient_ReturnsAsSoonAsCloseDoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		freed := make(chan struct{})
		time.AfterFunc(time.Millisecond, func() { close(freed) })
		n := nodeWithAPassword(t)
		n.client.Watcher = stuckWatcher{freed: freed}

		n.closeClient()

		require.Equal(t, time.Millisecond, n.Now())
		require.Zero(t, n.Count().Faults[stuckClose])
	})
}

func TestCloseClient_WaitsOutAnyOtherHang(t *testing.T) {
	for name, change := range map[string]func(*Node){
		"not wrapped":             func(n *Node) { n.Plan.WrappedWatcher = false },
		"no password":             func(n *Node) { n.client.Username = "" },
		"wrapped with a password": func(*Node) {},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				freed := make(chan struct{})
				time.AfterFunc(time.Hour, func() { close(freed) })
				n := nodeWithAPassword(t)
				n.client.Watcher = stuckWatcher{freed: freed}
				change(n)

				n.closeClient()
				waited := n.Now()
				<-freed

				require.Equal(t, time.Hour, waited)
				require.Zero(t, n.Count().Faults[stuckClose])
			})
		})
	}
}

// A refusingStream refuses the first watch, and then ends.
type refusingStream struct {
	pb.Watch_WatchClient
	responses chan *pb.WatchResponse
	ended     chan struct{}
}

func (s refusingStream) Watch(context.Context, ...grpc.CallOption) (pb.Watch_WatchClient, error) {
	return s, nil
}

func (s refusingStream) Send(*pb.WatchRequest) error {
	s.responses <- &pb.WatchResponse{Header: new(pb.ResponseHeader), Created: true, Canceled: true, WatchId: -1, CancelReason: "refused"}
	close(s.responses)
	return nil
}

func (s refusingStream) Recv() (*pb.WatchResponse, error) {
	if resp, ok := <-s.responses; ok {
		return resp, nil
	}
	close(s.ended)
	return nil, rpctypes.ErrGRPCPermissionDenied
}

// The deadlock depends on the order in which etcd's client sees two events, so the test provokes it until it happens.
// Its goroutines stay for good, which virtual time would not allow.
func TestCloseClient_GivesUpOnTheDeadlockOfEtcdsWatcher(t *testing.T) {
	for range 100_000 {
		n := nodeWithAPassword(t)
		stream := refusingStream{responses: make(chan *pb.WatchResponse, 1), ended: make(chan struct{})}
		n.client.Watcher = clientv3.NewWatchFromWatchClient(stream, n.client)
		go n.client.Watch(t.Context(), "key")
		<-stream.ended

		require.NoError(t, etcdtest.Go(func() error { n.closeClient(); return nil }).Wait(t))
		if n.Count().Faults[stuckClose] == 1 {
			return
		}
	}
	t.Fatal("etcd's Watcher no longer deadlocks, so the excuse can go")
}

func TestCloseClient_LetsAProcessEndInTime(t *testing.T) {
	run := &Run{Plan: Plan{TTLs: []int{1}}}
	require.Less(t, closePatience, run.settling())
}
