package api_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestObserverHedge_PassesAFrozenMember(t *testing.T) {
	eachAudience(t, func(a *audience) {
		// The read of the successor gets no response.
		a.faults.HoldAnswer(fault.Txn, 1)
		a.remove(0)
		a.Sleep(time.Second)
		a.requireSeen("1")

		// The successor has left, and the read of the queue gets no response.
		a.faults.HoldAnswer(fault.Txn, 2)
		a.remove(2, 1)
		a.Sleep(time.Second)
		a.requireSeen("3")

		// The read after a broken watch gets no response.
		a.faults.HoldAnswer(fault.Txn, 1)
		a.network.Cut()
		a.remove(3)
		a.Sleep(time.Second)
		a.requireSeen("4")
	})
}

func TestObserverHedge_ComesBackAfterASlowRead(t *testing.T) {
	eachAudience(t, func(a *audience) {
		a.network.SetRoundTrip(virtual.RoundTrip{Min: 2 * time.Second, Max: 2 * time.Second})
		a.remove(0)
		a.Sleep(5 * time.Second)
		a.requireSeen("1")
		a.network.SetRoundTrip(virtual.RoundTrip{})
		a.Sleep(time.Minute)

		a.faults.HoldAnswer(fault.Txn, 1)
		a.remove(1)
		a.Sleep(time.Second)
		a.requireSeen("2")
	})
}

func TestObserverHedge_StopsOnASlowServer(t *testing.T) {
	t.Parallel()
	const observers, changes = 20, 6
	for name, slowDown := range map[string]func(*virtual.Server, *virtual.Network){
		"far away": func(_ *virtual.Server, n *virtual.Network) {
			n.SetRoundTrip(virtual.RoundTrip{Min: 2 * time.Second, Max: 2 * time.Second})
		},
		"busy": func(s *virtual.Server, _ *virtual.Network) { s.SetCapacity(observers / 2) },
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t := b.T()
				election := &audience{Bubble: b}
				election.outside, _ = b.Client("outside")
				for n := range changes + 1 {
					election.put(n, fmt.Sprint(n))
				}

				var requests, superfluous, reports atomic.Int64
				count := grpc.WithChainUnaryInterceptor(func(
					ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
				) error {
					requests.Add(1)
					err := invoke(ctx, method, req, resp, cc, opts...)
					if err != nil { // canceled, because another request of the call has got a response
						superfluous.Add(1)
					}
					return err
				})
				for n := range observers {
					c, network := b.Client(fmt.Sprint("observer ", n), count)
					slowDown(b.Server(), network)
					go func() {
						for range concurrency.LeadersOf(t.Context(), c, "e") {
							reports.Add(1)
						}
					}()
				}
				b.Sleep(10 * time.Second)

				requests.Store(0)
				for n := range changes {
					reports.Store(0)
					election.remove(n)
					b.Sleep(10 * time.Second)
					require.EqualValues(t, observers, reports.Load())
					t.Logf("%d requests after change %d", requests.Load(), n+1)
				}
				require.LessOrEqual(t, superfluous.Load(), int64(2*observers), "one hedge for each observer")
			})
		})
	}
}
