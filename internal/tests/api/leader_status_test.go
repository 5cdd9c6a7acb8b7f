package api_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestRunLeader_WithLeaders(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, func(t *testing.T) {
		l := newLockTest(t)
		rival := concurrency.NewElection(l.session, l.name)
		require.NoError(t, rival.Campaign(t.Context(), "rival"))
		reported := make(chan string, 10)
		var over atomic.Bool
		leaders := concurrency.WithLeaders(func(leader concurrency.Leader) {
			assert.False(t, over.Load(), "after RunLeader has returned")
			reported <- leader.Value
		})
		receives := func(value string) {
			t.Helper()
			for {
				select {
				case got := <-reported:
					if got == value {
						return
					}
					require.Empty(t, got, "only a vacancy may come between two leaders")
				case <-time.After(30 * time.Second):
					require.FailNow(t, "no report")
				}
			}
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		proclaimed := make(chan struct{})
		call := etcdtest.Go(func() error {
			defer over.Store(true)
			return concurrency.RunLeader(ctx, l.outside, l.name, "mine", func(inner context.Context, e *concurrency.Election) error {
				assert.NoError(t, e.Proclaim(inner, "mine, ready"))
				close(proclaimed)
				<-inner.Done()
				return inner.Err()
			}, leaders, concurrency.WithTTL(10))
		})
		receives("rival")
		l.waitKeys(t, 2)
		require.NoError(t, rival.Resign(t.Context()))
		for got := ""; got != "mine, ready"; {
			select {
			case got = <-reported:
				require.Contains(t, []string{"", "mine", "mine, ready"}, got)
			case <-time.After(30 * time.Second):
				require.FailNow(t, "no report")
			}
		}
		requireClosed(t, proclaimed, "it has proclaimed") // the value may be reported before the response arrives
		cancel()
		require.Equal(t, context.Canceled, call.Wait(t))
		l.waitKeys(t, 0)
	})
}

func TestRunLeader_WaitsForWithLeaders(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		reporting, reported := make(chan struct{}), make(chan struct{})
		leaders := concurrency.WithLeaders(func(leader concurrency.Leader) {
			if leader.Value == "mine" {
				close(reporting)
				<-reported
			}
		})
		call := etcdtest.Go(func() error {
			work := func(context.Context) error { <-reporting; return nil }
			return concurrency.RunLeader(t.Context(), c, "job", "mine", work, leaders)
		})
		requireClosed(t, reporting, "a report")
		etcdtest.WaitKeys(t, c, "job/", 0) // it has resigned
		etcdtest.RequireBlocked(t, call)
		close(reported)
		require.NoError(t, call.Wait(t))
	})
}

func TestRunLeader_ReportsLeadersAgainAfterARefusal(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		rivals, _ := b.Client("rivals")
		c, network := b.Client("follower")
		_, stopFirst := runWithStatus(t, rivals, "first")
		_, stopSecond := runWithStatus(t, rivals, "second")
		defer stopSecond()
		status, stop := runWithStatus(t, c, "follower")
		defer stop()

		// The follower has to read the value of the next leader.
		network.Set("refused-ResourceExhausted", 1)
		stopFirst()
		time.Sleep(200 * time.Millisecond)
		network.Calm()
		require.Equal(t, "first", status.Leader().Value)

		time.Sleep(10 * time.Second)
		assert.Equal(t, "second", status.Leader().Value)
		assert.NoError(t, status.Health())
	})
}

func TestRunLeader_RefusedObserverReadsSeldom(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		var refused atomic.Int64
		c, _ := b.Client("candidate", grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			txn, _ := req.(*pb.TxnRequest)
			readsCandidates := func(op *pb.RequestOp) bool {
				read := op.GetRequestRange()
				return read.GetSortOrder() == pb.RangeRequest_ASCEND && read.GetLimit() > 1
			}
			if slices.ContainsFunc(txn.GetSuccess(), readsCandidates) {
				refused.Add(1)
				return rpctypes.ErrGRPCPermissionDenied
			}
			return next(ctx, method, req, resp, cc, opts...)
		}))
		_, stop := runWithStatus(t, c, "candidate")
		defer stop()

		time.Sleep(20 * time.Second)
		refused.Store(0)
		time.Sleep(time.Minute)
		assert.InDelta(t, 9, refused.Load(), 3, "one or two reads in each TTL")
	})
}

// runWithStatus starts a candidate of the election "job" and lets it settle.
func runWithStatus(t *testing.T, c *clientv3.Client, value string) (status *concurrency.LeaderStatus, stop func()) {
	status = new(concurrency.LeaderStatus)
	ctx, cancel := context.WithCancel(t.Context())
	call := etcdtest.Go(func() error {
		work := func(ctx context.Context) error { <-ctx.Done(); return nil }
		return concurrency.RunLeader(ctx, c, "job", value, work, concurrency.WithTTL(10), concurrency.WithStatus(status))
	})
	etcdtest.Settle()
	return status, func() {
		cancel()
		require.Equal(t, context.Canceled, call.Wait(t))
	}
}

func requireStatus(t *testing.T, status *concurrency.LeaderStatus, leading bool, leader string) {
	t.Helper()
	require.Equal(t, leading, status.Leading())
	require.Equal(t, leader, status.Leader().Value)
}

func TestLeaderStatus_Failover(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		other, _ := b.Client("other")
		first, stopFirst := runWithStatus(t, c, "first")
		defer stopFirst()
		second, stopSecond := runWithStatus(t, other, "second")
		defer stopSecond()
		requireStatus(t, first, true, "first")
		requireStatus(t, second, false, "first")
		require.NoError(t, first.Health())
		require.NoError(t, second.Health())

		network.Stall(time.Minute)
		time.Sleep(7 * time.Second)
		requireStatus(t, first, true, "first")
		require.ErrorIs(t, first.Health(), concurrency.ErrNoAnswer)
		time.Sleep(40 * time.Second)
		requireStatus(t, first, false, "")
		requireStatus(t, second, true, "second")
		require.ErrorIs(t, first.Health(), context.DeadlineExceeded)

		time.Sleep(time.Minute)
		requireStatus(t, first, false, "second")
		require.NoError(t, first.Health())

		stopSecond()
		etcdtest.Settle()
		requireStatus(t, first, true, "first")
		requireStatus(t, second, false, "")
		require.ErrorContains(t, second.Health(), "not running")
	})
}

func TestLeaderStatus_UnhealthyUntilJoined(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _, faults := interceptedRemote(b)
		faults.Refuse(fault.Txn, 1000, codes.Unavailable, "etcdserver: no leader")
		status, stop := runWithStatus(t, c, "mine")
		defer stop()
		require.ErrorContains(t, status.Health(), "not a candidate")
		faults.Clear()
		time.Sleep(5 * time.Second)
		require.NoError(t, status.Health())
	})
}

func TestLeaderStatus_DuringWork(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		var status concurrency.LeaderStatus
		option := concurrency.WithStatus(&status)
		work := func(ctx context.Context, e *concurrency.Election) error {
			requireStatus(t, &status, true, "starting")
			require.Equal(t, e.Rev(), status.Leader().Rev)
			requireOurPanic(t, func() { _ = concurrency.RunLeader(ctx, c, "other", "", mustNotLead(t), option) })
			require.NoError(t, e.Proclaim(ctx, "ready"))
			etcdtest.Settle()
			requireStatus(t, &status, true, "ready")

			_, err := c.Delete(t.Context(), e.Key())
			require.NoError(t, err)
			etcdtest.Settle()
			requireStatus(t, &status, false, "")
			require.ErrorIs(t, status.Health(), concurrency.ErrKeyDeleted)
			return errWork
		}
		for range 2 { // a status can be used again
			require.Equal(t, errWork, concurrency.RunLeader(t.Context(), c, "job", "starting", work, option))
		}
		requireOurPanic(t, func() { concurrency.WithStatus(nil) })
	})
}

func TestNewSession_RejectsWithStatus(t *testing.T) {
	t.Parallel()
	_, err := concurrency.NewSession(client(t), concurrency.WithStatus(new(concurrency.LeaderStatus)))
	require.ErrorContains(t, err, "WithStatus is an option of RunLeader")
}
