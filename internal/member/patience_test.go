package member

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/retry"
)

// queueConn is a member that serves 200 requests a second in order, even those whose caller has given up.
type queueConn struct {
	balancer.SubConn

	mu     sync.Mutex // guards idleAt
	idleAt time.Time
}

// occupy gives the member work that takes d, and returns the time until that is done.
func (c *queueConn) occupy(d time.Duration) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	backlog := max(time.Until(c.idleAt), 0) + d
	c.idleAt = time.Now().Add(backlog)
	return backlog
}

// enqueue sends a request to a queueConn.
func enqueue(ctx context.Context, conn balancer.SubConn, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	retry.Sleep(ctx, conn.(*queueConn).occupy(5*ms))
	return status.FromContextError(ctx.Err()).Err()
}

// promptStream responds to each message at once.
type promptStream struct{ grpc.ClientStream }

func (promptStream) SendMsg(any) error { return nil }
func (promptStream) RecvMsg(any) error { return nil }

// keepSession renews a lease with a TTL of 5 s until the test ends. A member responds to that without a place in its queue.
func keepSession(t *testing.T, s *selector) {
	const interval = 5 * time.Second / 3
	retry.Sleep(t.Context(), rand.N(interval))
	for t.Context().Err() == nil {
		renewals := &stream{ClientStream: promptStream{}, call: newCall(t.Context(), true)}
		renewals.call.route.Store(&route{selector: s, stay: s.current.Load()})
		assert.NoError(t, renewals.SendMsg(new(pb.LeaseKeepAliveRequest)))
		assert.NoError(t, renewals.RecvMsg(new(pb.LeaseKeepAliveResponse)))
		renewals.call.cancel(nil)
		retry.Sleep(t.Context(), interval)
	}
}

// newFleet returns the selectors of clients that are spread evenly over queueConns. Each has a session.
func newFleet(t *testing.T, clients int, conns ...balancer.SubConn) (fleet []*selector) {
	for i := range clients {
		s := &selector{
			probe:      func(ctx context.Context, conn balancer.SubConn) bool { return enqueue(ctx, conn, probeTimeout) == nil },
			readHeader: func(ctx context.Context, conn balancer.SubConn) { _ = enqueue(ctx, conn, probeTimeout) },
		}
		t.Cleanup(s.close)
		s.setConnected([]balancer.SubConn{conns[i%len(conns)]})
		s.setConnected(conns)
		go keepSession(t, s)
		fleet = append(fleet, s)
	}
	return fleet
}

// readFor has the fleet send 30% of the reads that three queueConns can serve, and returns how many took over a second.
func readFor(t *testing.T, fleet []*selector, d time.Duration) int64 {
	var late atomic.Int64
	var reads sync.WaitGroup
	for began := time.Now(); time.Since(began) < d; time.Sleep(time.Second / 180) {
		reads.Go(func() {
			st := fleet[rand.N(len(fleet))].current.Load()
			response := st.expect(false)
			err := enqueue(t.Context(), st.conn, time.Second)
			response.end(err)
			if err != nil {
				late.Add(1)
			}
		})
	}
	reads.Wait()
	return late.Load()
}

func TestPatience_FleetRecoversFromAnOverload(t *testing.T) {
	testsize.Large(t)
	for range 2 { // even without patience, a fleet sometimes recovers by luck
		synctest.Test(t, func(t *testing.T) {
			paused := new(queueConn)
			fleet := newFleet(t, 320, paused, new(queueConn), new(queueConn))

			paused.occupy(3 * time.Second)
			require.NotZero(t, readFor(t, fleet, 35*time.Second))
			require.Zero(t, readFor(t, fleet, 5*time.Second))
		})
	}
}

func TestPatience_OutlastsTheRequestsOfADeepOverload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const latency = 4 * time.Second
		st := newStay(new(queueConn))
		st.patience.noteProbe(latency)

		response := st.expect(false)
		time.Sleep(latency)
		response.end(nil)
		require.Positive(t, st.patience.get())
	})
}
