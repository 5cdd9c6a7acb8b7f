package tenants

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// Most programs with an interceptor have only one tenant. Keeping their calls apart must do them no harm.

func TestSingle_OutdatedJoinSparesTheHoldOfItsHandle(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		var joins atomic.Int64
		permit := concurrency.NewSemaphore(troubled(b, "shared", func(_ context.Context, _ string, isJoin bool, send func() error) error {
			if isJoin && joins.Add(1) == 1 {
				defer time.Sleep(200 * time.Millisecond)
			}
			return send()
		}), name, 1)

		slow := etcdtest.Go(func() error { return permit.Acquire(t.Context()) })
		time.Sleep(10 * time.Millisecond)
		require.NoError(t, permit.Acquire(t.Context()))
		require.NoError(t, permit.Release(t.Context()))
		require.NoError(t, permit.Acquire(t.Context()))
		held := permit.Ctx()

		require.ErrorIs(t, slow.Wait(t), concurrency.ErrHeld)
		time.Sleep(time.Second)
		require.NoError(t, context.Cause(held))
	})
}

func TestSingle_EndedTicketIsNotResumedBesideItsSuccessor(t *testing.T) {
	for how, end := range map[string]func(*testing.T, *concurrency.Session, *concurrency.Mutex){
		"released": func(t *testing.T, _ *concurrency.Session, m *concurrency.Mutex) {
			require.NoError(t, m.Unlock(t.Context()))
		},
		"evicted": func(t *testing.T, s *concurrency.Session, m *concurrency.Mutex) {
			held := m.Ctx()
			_, err := s.Client().Delete(t.Context(), m.Key())
			require.NoError(t, err)
			<-held.Done()
		},
	} {
		t.Run(how, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t := b.T()
				former := troubled(b, "former", jitter)
				saved := concurrency.NewMutex(former, name)
				require.NoError(t, saved.Lock(t.Context()))
				key, rev := saved.Key(), saved.Rev()
				former.Orphan()

				s, err := concurrency.NewSession(troubled(b, "heir", jitter).Client(), concurrency.WithLease(former.Lease()))
				require.NoError(t, err)
				defer s.Orphan()
				m := concurrency.ResumeMutex(s, name, key, rev)
				end(t, s, m)
				require.NoError(t, m.Lock(t.Context()))

				require.Error(t, concurrency.ResumeMutex(s, name, key, rev).Ctx().Err())
				require.NoError(t, m.Unlock(t.Context()))
			})
		})
	}
}

func TestSingle_CleanupOutlivesTheTokenOfItsCall(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, expiry := b.T(), time.Now().Add(time.Second)
		s := troubled(b, "shared", func(ctx context.Context, _ string, _ bool, send func() error) error {
			if md, _ := metadata.FromOutgoingContext(ctx); md["x-token"] != nil && time.Now().After(expiry) {
				return status.Error(codes.Unauthenticated, "the token has expired")
			}
			return send()
		})
		outside, _ := b.Client("outside")
		_, err := outside.Put(t.Context(), "red/"+name+"/holder", "")
		require.NoError(t, err)

		ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(as("red"), "x-token", "secret"), 2*time.Second)
		defer cancel()
		require.Error(t, concurrency.NewMutex(s, name).Lock(ctx))
		time.Sleep(time.Minute)
		require.Len(t, etcdtest.Keys(t, outside, "red/"), 1)
	})
}
