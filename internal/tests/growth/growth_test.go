package growth

import (
	"context"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

const (
	usualSize = 60
	factor    = 10
	// tolerance is how much more an item may cost at the larger size. A cost that is quadratic comes close to factor.
	tolerance = 2.5
	// settling includes the reads that follow a call or a gap with a delay.
	settling = 20 * time.Second
)

// costs are those of one item of a job. Work is the number of keys that were asked for or returned.
type costs struct{ bytes, reconnect, restart float64 }

// workOf returns the work of a request or a response.
func workOf(message any) (keys int) {
	switch m := message.(type) {
	case *pb.RangeRequest:
		return 1
	case *pb.RangeResponse:
		return len(m.GetKvs())
	case *pb.TxnRequest:
		return len(m.GetCompare()) + len(m.GetSuccess())
	case *pb.TxnResponse:
		for _, r := range m.GetResponses() {
			keys += workOf(r.GetResponseRange()) + workOf(r.GetResponseTxn())
		}
	}
	return keys
}

func liveBytes() float64 {
	runtime.GC()
	runtime.GC() // empties the pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}

func measure(t *testing.T, start func(*job), n int) (c costs) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		var work atomic.Int64
		client, network := b.Client("process", grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			defer func() { work.Add(int64(workOf(req) + workOf(resp))) }()
			return invoke(ctx, method, req, resp, cc, opts...)
		}))
		network.SetRoundTrip(virtual.RoundTrip{Min: 10 * time.Millisecond, Max: 10 * time.Millisecond})
		outside, _ := b.Client("outside")
		session, err := concurrency.NewSession(client)
		require.NoError(t, err)
		defer func() { assert.NoError(t, session.Close()) }()
		locks := concurrency.NewLocks(client)
		defer func() { assert.NoError(t, locks.Close(context.Background())) }()

		ctx, cancel := context.WithCancel(t.Context())
		j := &job{t: t, ctx: ctx, n: n, client: client, outside: outside, session: session, locks: locks}
		defer j.calls.Wait()
		defer cancel()

		before := liveBytes()
		start(j)
		time.Sleep(settling)
		c.bytes = (liveBytes() - before) / float64(n)

		workAfter := func(fault func()) float64 {
			work.Store(0)
			fault()
			time.Sleep(settling)
			return float64(work.Load()) / float64(n)
		}
		c.reconnect = workAfter(network.Cut)
		c.restart = workAfter(func() { require.NoError(t, b.Restart(2*time.Second)) })
	})
	return c
}

// searching are the jobs whose handles wait in one queue, each with a key of its own. Unless they share a search, each reads all keys.
var searching = []string{"RWMutex/waiting readers", "RWMutex/writers", "Semaphore/queue", "MultiMutex/queue", "MultiMutex/waiters"}

func TestGrowth(t *testing.T) {
	testsize.Large(t)
	for name, start := range jobs {
		t.Run(name, func(t *testing.T) {
			usual, large := measure(t, start, usualSize), measure(t, start, factor*usualSize)
			t.Logf("for each item: %.0f and %.0f bytes; %.1f and %.1f keys after a reconnect, %.1f and %.1f after a restart",
				usual.bytes, large.bytes, usual.reconnect, large.reconnect, usual.restart, large.restart)

			assert.Less(t, large.bytes, usual.bytes, "the memory of the server and the client is spread over more items")

			slack := 4.0 // an audit may or may not fall into the time
			if slices.Contains(searching, name) {
				slack += clientkind.Pick(0.0, factor*usualSize)
			}
			assert.Less(t, large.reconnect, tolerance*usual.reconnect+slack)
			assert.Less(t, large.restart, tolerance*usual.restart+slack)
		})
	}
}
