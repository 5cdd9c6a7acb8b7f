package api_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

// The joins of 1,000 calls are applied after all of them have given up.
func TestFailures_CleanUpsShareRequests(t *testing.T) {
	t.Parallel()
	for name, kind := range map[string]func(*testing.T, *process, string) holder{"Locks": viaLocks(), "Mutex": viaSession(lockOf)} {
		t.Run(name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				p := s.process("process")
				require.NoError(t, p.Do(t.Context(), "first", noWork))
				p.sent()
				p.setGateway(func(ctx context.Context, txn *pb.TxnRequest) error {
					if keysPut(txn) == nil {
						return nil
					}
					<-ctx.Done()
					s.repeat([]*pb.TxnRequest{txn})
					return ctx.Err()
				})
				together(1000, func(i int) {
					ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
					defer cancel()
					assert.ErrorIs(t, kind(t, p, "orders/"+strconv.Itoa(i)).take(ctx), context.DeadlineExceeded)
				})
				s.Sleep(time.Second)
				require.Empty(t, etcdtest.Keys(t, s.outside, "orders/"))
				txns, requests := p.sent()
				for _, txn := range txns {
					if keysPut(txn) != nil {
						requests--
					}
				}
				require.Less(t, requests, clientkind.Pick(500, 3000)) // alone, each takes a deletion and one or two reads
			})
		})
	}
}

func TestFailures_OutageLeavesFewRequestsWaiting(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		require.NoError(t, p.Do(t.Context(), "first", noWork))
		waiting := make(chan struct{}, 10_000)
		p.setGateway(func(ctx context.Context, _ *pb.TxnRequest) error {
			waiting <- struct{}{}
			<-ctx.Done()
			<-waiting
			return ctx.Err()
		})
		together(100, func(i int) {
			for j := range 10 {
				ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
				_ = p.Do(ctx, concurrency.Name("orders", strconv.Itoa(i), strconv.Itoa(j)), noWork)
				cancel()
			}
		})
		s.Sleep(time.Second)
		require.LessOrEqual(t, len(waiting), 5)
	})
}

func TestFailures_RefusedKeysAreForgotten(t *testing.T) {
	testsize.Large(t)
	runService(t, func(t *testing.T, s *service) {
		c, network, faults := interceptedIn(s.Bubble, "denied")
		locks := openLocks(t, c)
		require.NoError(t, locks.Do(t.Context(), "first", noWork))
		network.Stall(time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		faults.Refuse(fault.Get, 1e6, codes.PermissionDenied, rpctypes.ErrorDesc(rpctypes.ErrGRPCPermissionDenied))
		require.ErrorIs(t, locks.Do(ctx, "forbidden", noWork), context.DeadlineExceeded)
		s.Sleep(time.Hour)
		require.Less(t, faults.Count(fault.Get), 20)
		faults.Reset()
		s.Sleep(time.Hour)
		require.Zero(t, faults.KV())
	})
}

// The response to a batch of releases is lost, so all its comparisons are false when it is retried.
func TestFailures_RetriedReleasesStayInBatches(t *testing.T) {
	clientkind.NeedsSharing(t, "requests")
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		held := make([]*concurrency.Held, 100)
		together(len(held), func(i int) { held[i] = mustAcquire(t, p.Locks, "orders/"+strconv.Itoa(i)) })
		p.sent()
		p.setGateway(func(_ context.Context, txn *pb.TxnRequest) error {
			if len(txn.Compare) < 2 {
				return nil
			}
			p.setGateway(nil)
			s.repeat([]*pb.TxnRequest{txn})
			return rpctypes.ErrGRPCLeaderChanged
		})
		together(len(held), func(i int) { assert.NoError(t, held[i].Release(t.Context())) })
		_, requests := p.sent()
		require.Less(t, requests, 50)
		require.Empty(t, etcdtest.Keys(t, s.outside, "orders/"))
	})
}
