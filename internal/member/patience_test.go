package member

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/status"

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

// newFleet returns the selectors of clients that are spread evenly over queueConns.
func newFleet(t *testing.T, clients int, conns ...balancer.SubConn) (fleet []*selector) {
	for i := range clients {
		s := &selector{
			probe:      func(ctx context.Context, conn balancer.SubConn) bool { return enqueue(ctx, conn, probeTimeout) == nil },
			readHeader: func(ctx context.Context, conn balancer.SubConn) { _ = enqueue(ctx, conn, probeTimeout) },
		}
		t.Cleanup(s.close)
		s.setConnected([]balancer.SubConn{conns[i%len(conns)]})
		s.setConnected(conns)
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
	for range 2 { // even without patience, a fleet sometimes recovers by luck
		synctest.Test(t, func(t *testing.T) {
			paused := new(queueConn)
			fleet := newFleet(t, 400, paused, new(queueConn), new(queueConn))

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
