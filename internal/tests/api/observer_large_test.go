package api_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// An audience observes an election whose candidates are numbered keys, with their numbers as values.
type audience struct {
	*virtual.Bubble
	outside *clientv3.Client
	network *virtual.Network
	faults  *fault.Faults
	sorts   atomic.Int64 // requests that make etcd sort

	mu   sync.Mutex
	seen []string
}

// eachAudience runs the test on an election of 20 candidates, of which the observer has read all or only the first.
func eachAudience(t *testing.T, test func(a *audience)) {
	t.Parallel()
	for name, before := range map[string]int{"large from the start": 20, "has grown": 1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				a := &audience{Bubble: b}
				faults, opts := fault.Intercept()
				defer faults.Clear()
				c, network := b.Client("observer", append(opts, grpc.WithChainUnaryInterceptor(a.countSorts))...)
				a.network, a.faults = network, faults
				a.outside, _ = b.Client("outside")
				for n := range 20 {
					if n == before {
						defer a.observe(c)()
					}
					a.put(n, fmt.Sprint(n))
				}
				if before == 20 {
					defer a.observe(c)()
				}
				a.requireSeen("0")
				a.faults.Reset()
				a.sorts.Store(0)
				test(a)
			})
		})
	}
}

func (a *audience) countSorts(
	ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	sorts := func(op *pb.RequestOp) bool { return op.GetRequestRange().GetSortTarget() == pb.RangeRequest_CREATE }
	if txn, ok := req.(*pb.TxnRequest); ok && slices.ContainsFunc(txn.Success, sorts) {
		a.sorts.Add(1)
	}
	return invoke(ctx, method, req, resp, cc, opts...)
}

func (a *audience) observe(c *clientv3.Client) (stop func()) {
	ctx, cancel := context.WithCancel(a.T().Context())
	var observing sync.WaitGroup
	observing.Go(func() {
		for leader, err := range concurrency.LeadersOf(ctx, c, "e") {
			if err == nil {
				a.mu.Lock()
				a.seen = append(a.seen, leader.Value)
				a.mu.Unlock()
			}
		}
	})
	a.Sleep(time.Second)
	return func() { cancel(); observing.Wait() }
}

func (a *audience) put(n int, value string) {
	_, err := a.outside.Put(a.T().Context(), fmt.Sprint("e/", n), value)
	require.NoError(a.T(), err)
}

func (a *audience) remove(numbers ...int) {
	for _, n := range numbers {
		_, err := a.outside.Delete(a.T().Context(), fmt.Sprint("e/", n))
		require.NoError(a.T(), err)
	}
}

// requireSeen waits a second, and requires the values that were reported since its last call.
func (a *audience) requireSeen(values ...string) {
	a.T().Helper()
	a.Sleep(time.Second)
	a.mu.Lock()
	defer a.mu.Unlock()
	require.Equal(a.T(), values, a.seen)
	a.seen = nil
}

func TestLargeElection_ChangeOfLeaderReadsOneKey(t *testing.T) {
	eachAudience(t, func(a *audience) {
		a.put(1, "changed")
		a.remove(0)
		a.requireSeen("changed")
		require.Equal(a.T(), 1, a.faults.KV())
		require.Zero(a.T(), a.sorts.Load())
		a.put(1, "proclaimed")
		a.requireSeen("proclaimed")
	})
}

func TestLargeElection_SuccessorHasLeft(t *testing.T) {
	eachAudience(t, func(a *audience) {
		a.remove(1, 0)
		a.requireSeen("2")
		require.EqualValues(a.T(), 1, a.sorts.Load())
		a.remove(3)
		a.put(3, "at the end")
		a.remove(2)
		a.requireSeen("4")
	})
}

// forgetfulWatcher delivers no deletions.
type forgetfulWatcher struct{ clientv3.Watcher }

func (w forgetfulWatcher) Watch(ctx context.Context, key string, opts ...clientv3.OpOption) clientv3.WatchChan {
	return w.Watcher.Watch(ctx, key, append(opts, clientv3.WithFilterDelete())...)
}

// The leader resigns and campaigns again, and the observer misses the deletion. If it took the new key for the
// leader's, no audit would correct that, because an audit of a large election reads only that key.
func TestLargeElection_LeaderQueuesAgainUnnoticed(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		a := &audience{Bubble: b}
		a.outside, _ = b.Client("outside")
		for n := range 20 {
			a.put(n, fmt.Sprint(n))
		}
		c, _ := b.Client("observer")
		c.Watcher = forgetfulWatcher{c.Watcher}
		defer a.observe(c)()
		a.requireSeen("0")

		a.remove(0)
		a.put(0, "at the end")
		a.requireSeen("1")
	})
}

func TestLargeElection_BecomesSmallAndVacant(t *testing.T) {
	eachAudience(t, func(a *audience) {
		for n := 1; n < 20; n++ {
			a.remove(n)
		}
		a.requireSeen()
		a.remove(0)
		a.requireSeen("")
		a.put(7, "again")
		a.requireSeen("again")
	})
}

// One response has more candidates than the observer keeps, and then makes room for another.
func TestLargeElection_GrowsAndShrinksAtOnce(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		a := &audience{Bubble: b}
		a.outside, _ = b.Client("outside")
		for n := range 16 {
			a.put(n, fmt.Sprint(n))
		}
		defer a.observe(a.outside)()
		a.requireSeen("0")
		_, err := a.outside.Txn(b.T().Context()).
			Then(clientv3.OpPut("e/16", "16"), clientv3.OpDelete("e/1"), clientv3.OpPut("e/17", "17")).Commit()
		require.NoError(b.T(), err)
		a.remove(17, 15, 14, 13, 12, 11, 10, 9, 8, 7, 6, 5, 4, 3, 2, 0)
		a.requireSeen("16")
	})
}

func TestLargeElection_ReconnectReadsNoQueue(t *testing.T) {
	eachAudience(t, func(a *audience) {
		a.network.Cut()
		a.put(0, "meanwhile")
		a.requireSeen("meanwhile")
		require.Zero(a.T(), a.sorts.Load())
		a.network.Cut()
		a.remove(0)
		a.requireSeen("1")
	})
}

func TestLargeElection_RestoreBringsALeaderBack(t *testing.T) {
	t.Parallel()
	for name, bumpTo := range map[string]int64{"with a bump": 100, "without": 0} {
		t.Run(name, func(t *testing.T) {
			eachAudience(t, func(a *audience) {
				require.NoError(a.T(), a.Server().BackUp())
				a.remove(0)
				a.requireSeen("1")
				a.Server().Stop()
				_, err := a.Server().Restore(bumpTo)
				require.NoError(a.T(), err)
				a.Sleep(time.Second)
				a.requireSeen("0")
			})
		})
	}
}

// The successor's key is in the backup too, so reading it doesn't show that the leader is back.
func TestLargeElection_RestoreDuringAChangeOfLeader(t *testing.T) {
	eachAudience(t, func(a *audience) {
		require.NoError(a.T(), a.Server().BackUp())
		read := a.faults.Hold(fault.Txn, 1)
		a.remove(0)
		requireClosed(a.T(), read.Reached(), "the successor is read")
		a.Server().Stop()
		_, err := a.Server().Restore(100)
		require.NoError(a.T(), err)
		read.Open()
		a.Sleep(time.Second)
		a.requireSeen()
		a.put(0, "back")
		a.requireSeen("back")
	})
}

// An observer keeps only the first candidates. A watch that catches up may bring the deletion of a later one.
func TestLargeElection_GrowsAndShrinksInOneResponse(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		faults, opts := fault.Intercept()
		defer faults.Clear()
		c, _ := b.Client("observer", opts...)
		s, err := concurrency.NewSession(c)
		require.NoError(t, err)
		defer s.Close()

		a := &audience{Bubble: b}
		a.outside, _ = b.Client("outside")
		a.put(0, "0")
		firstRead := faults.HoldAnswer(fault.Txn, 1)
		leaders := concurrency.NewElection(s, "e").Observe(t.Context())
		requireClosed(t, firstRead.Reached(), "the leader is read")

		for n := 1; n < 20; n++ {
			a.put(n, fmt.Sprint(n))
		}
		a.remove(19)
		firstRead.Open()
		require.Equal(t, "0", string((<-leaders).Kvs[0].Value))

		a.Sleep(time.Second)
		a.remove(0)
		require.Equal(t, "1", string((<-leaders).Kvs[0].Value))
	})
}
