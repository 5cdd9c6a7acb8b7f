package tenants

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// The key of a join that has failed may exist. Each read of it costs a call that may not share a request of its own.

var errRateLimit = status.Error(codes.ResourceExhausted, "rate limit")

func TestSweeper_RefusedJoinCostsOneRead(t *testing.T) {
	for kind, refusal := range map[string]error{"status": errRateLimit, "own error": errors.New("too many requests")} {
		t.Run(kind, func(t *testing.T) {
			eachGate(t, refusal, func(t *testing.T, g *gate, l lock) {
				require.NoError(t, l.do(g.user(), noWork)) // a Locks opens its session
				g.shut.Store(true)
				g.requests.Store(0)

				require.ErrorIs(t, l.acquire(g.user()), refusal)
				time.Sleep(30 * time.Minute)
				require.EqualValues(t, 2, g.requests.Load())
			})
		})
	}
}

func TestSweeper_FindsAJoinThatArrivesAfterABreakerHasGivenUp(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, errBreaker := b.T(), errors.New("breaker: timeout")
		s := troubled(b, "shared", func(_ context.Context, _ string, isJoin bool, send func() error) error {
			if !isJoin {
				return send()
			}
			time.Sleep(500 * time.Millisecond)
			return errBreaker
		})
		outside, _ := b.Client("outside")

		require.ErrorIs(t, concurrency.NewMutex(s, name).Lock(as("red")), errBreaker)
		time.Sleep(2 * time.Second)
		_, err := outside.Put(t.Context(), fmt.Sprintf("red/%s/%x", name, s.Lease()), "", clientv3.WithLease(s.Lease())) // the join
		require.NoError(t, err)
		etcdtest.WaitKeys(t, outside, "red/", 0)
	})
}

func TestSweeper_FindsAJoinThatWasRefusedAfterItWasApplied(t *testing.T) {
	for reads, outage := range map[string]time.Duration{"succeed": 0, "time out at first": 25 * time.Second} {
		t.Run(reads, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, recovery := b.T(), time.Now().Add(outage)
				s := troubled(b, "shared", func(_ context.Context, tenant string, isJoin bool, send func() error) error {
					switch {
					case isJoin:
						assert.NoError(t, send())
						return errRateLimit
					case tenant != "" && time.Now().Before(recovery):
						return errThrottled
					}
					return send()
				})

				require.ErrorIs(t, concurrency.NewMutex(s, name).Lock(as("red")), errRateLimit)
				time.Sleep(outage + 10*time.Second)
				outside, _ := b.Client("outside")
				require.Empty(t, etcdtest.Keys(t, outside, "red/"))
			})
		})
	}
}

// Ten calls a second are canceled while their join is in flight. A server that has been quicker before counts as overloaded.
func TestSweeper_TellsDistanceFromOverload(t *testing.T) {
	const roundTrip, calls = 120 * time.Millisecond, 300
	for server, atFirst := range map[string]time.Duration{"distant": roundTrip, "overloaded": time.Millisecond} {
		t.Run(server, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t := b.T()
				var latency atomic.Int64
				latency.Store(int64(atFirst))
				s := troubled(b, "shared", func(ctx context.Context, _ string, _ bool, send func() error) error {
					err := send()
					select {
					case <-time.After(time.Duration(latency.Load())):
						return err
					case <-ctx.Done():
						return status.FromContextError(ctx.Err()).Err()
					}
				})
				latency.Store(int64(roundTrip))

				var all sync.WaitGroup
				for i := range calls {
					all.Go(func() {
						assert.Error(t, callWithin(roundTrip/2, "red", concurrency.NewMutex(s, fmt.Sprint(name, i)).Lock))
					})
					time.Sleep(100 * time.Millisecond)
				}
				all.Wait()

				outside, _ := b.Client("outside")
				left := len(etcdtest.Keys(t, outside, "red/"))
				require.Equal(t, server == "overloaded", left > 0, "%d keys are left", left)
			})
		})
	}
}
