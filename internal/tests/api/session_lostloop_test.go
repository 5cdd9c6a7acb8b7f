package api_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency"
)

// lostSessionTest runs a test in virtual time, with a session that knows that its lease is gone.
func lostSessionTest(t *testing.T, test func(t *testing.T, l *lockTest)) {
	t.Helper()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		_, err := l.outside.Revoke(t.Context(), l.session.Lease())
		require.NoError(t, err)
		<-l.session.Done()
		test(t, l)
	})
}

func TestLostSession_LoopDoesNotSpin(t *testing.T) {
	t.Parallel()
	lostSessionTest(t, func(t *testing.T, l *lockTest) {
		loop := func(name string, call func() error) {
			time.Sleep(time.Second) // an earlier loop is forgotten
			began := time.Now()
			first := call()
			require.Error(t, first, name)
			require.Zero(t, time.Since(began), name)

			for range 100 {
				require.Equal(t, first, call(), name)
			}
			require.WithinRange(t, time.Now(), began.Add(100*time.Millisecond), began.Add(200*time.Millisecond), name)
		}

		ctx := t.Context()
		loop("DoubleBarrier", func() error { return concurrency.NewDoubleBarrier(l.session, l.name, 2).Enter(ctx) })
		for _, k := range handleKinds {
			handle := func() holder { return k.handle(l.session, l.name) }
			loop(k.name, func() error { return handle().take(ctx) })
			loop(k.name+" Do", func() error { return handle().during(ctx, context.Cause) })
			if handle().try != nil {
				loop(k.name+" Try", func() error { return handle().try(ctx) })
			}
		}
	})
}

func TestLostSession_ManyGoroutines(t *testing.T) {
	t.Parallel()
	lostSessionTest(t, func(t *testing.T, l *lockTest) {
		together := func(ctx context.Context, call func(context.Context) error, want error) time.Duration {
			began := time.Now()
			var calls sync.WaitGroup
			for range 200 {
				calls.Go(func() { assert.ErrorIs(t, call(ctx), want) })
			}
			calls.Wait()
			return time.Since(began)
		}

		local := concurrency.NewLocalMutex(l.session, l.name)
		took := together(t.Context(), local.Lock, concurrency.ErrSessionExpired)
		require.Equal(t, 50*time.Millisecond, took, "the delays don't add up")

		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		together(ctx, l.mutex.Lock, rpctypes.ErrLeaseNotFound)

		ctx, cancel = context.WithCancel(t.Context())
		time.AfterFunc(time.Millisecond, cancel)
		require.Equal(t, time.Millisecond, together(ctx, l.mutex.Lock, context.Canceled))

		l.client.Close()
		require.Zero(t, together(t.Context(), l.mutex.Lock, context.Canceled))
	})
}
