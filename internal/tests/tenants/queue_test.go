package tenants

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// A call that may not share keeps no watch for its next wait, so it needs a read for each watch that it begins.
func TestQueue_FarBackInABusyOneNobodyPolls(t *testing.T) {
	const processes, rounds = 16, 10
	const upstreamRequests = 5 // for each acquisition, with its release
	for _, kind := range []string{"Mutex", "Election", "Writer", "MultiMutex", "Semaphore", "Locks"} {
		t.Run(kind, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t := b.T()
				var requests atomic.Int64
				var all sync.WaitGroup
				for i := range processes {
					p := newProcess(b, fmt.Sprint("process", i), grpc.WithChainUnaryInterceptor(countKV(&requests)))
					p.network.SetRoundTrip(virtual.RoundTrip{Min: 2 * time.Millisecond, Max: 2 * time.Millisecond})
					l := kinds[kind](p, name)
					all.Go(func() {
						for range rounds {
							assert.NoError(t, l.do(t.Context(), func(context.Context) error {
								time.Sleep(2 * time.Millisecond)
								return nil
							}))
						}
					})
				}
				all.Wait()
				require.LessOrEqual(t, float64(requests.Load())/(processes*rounds), float64(upstreamRequests))
			})
		})
	}
}
