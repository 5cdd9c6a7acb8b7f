package api_test

import (
	"context"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// Holders release and waiters give up at random. After each step the oldest three hold a permit.
func TestSemaphore_ReleasesInAnyOrder(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		const permits = 3
		type participant struct {
			*concurrency.Semaphore
			call   *etcdtest.Call
			cancel context.CancelFunc
		}
		random := rand.New(rand.NewPCG(1, 2))
		sessions := []*concurrency.Session{l.session, session(t, l.client), session(t, l.outside)}
		var queue []participant
		for range 70 {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			s := concurrency.NewSemaphore(sessions[random.IntN(len(sessions))], l.name, permits)
			queue = append(queue, participant{s, etcdtest.Go(func() error { return s.Acquire(ctx) }), cancel})
			etcdtest.Settle()
		}
		for len(queue) > permits {
			i := random.IntN(permits)
			if random.IntN(4) == 0 {
				i = random.IntN(len(queue))
			}
			queue[i].cancel()
			if i < permits {
				require.NoError(t, queue[i].Release(t.Context()))
			}
			queue = slices.Delete(queue, i, i+1)
			etcdtest.Settle()
			for i, p := range queue {
				require.Equal(t, i < permits, p.Rev() > 0, "position %d of %d", i, len(queue))
			}
		}
	})
}
