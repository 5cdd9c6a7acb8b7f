package api_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency"
)

// After so many calls on a lost session, each takes so long.
const promptLostCalls, lostCallDelay = 32, 2 * time.Millisecond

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

// acquisitions returns each call that acquires something for the session, by its name.
func acquisitions(l *lockTest) map[string]func(context.Context) error {
	calls := map[string]func(context.Context) error{
		"DoubleBarrier": func(ctx context.Context) error { return concurrency.NewDoubleBarrier(l.session, l.name, 2).Enter(ctx) },
	}
	for _, k := range handleKinds {
		handle := func() holder { return k.handle(l.session, l.name) }
		calls[k.name] = func(ctx context.Context) error { return handle().take(ctx) }
		calls[k.name+" Do"] = func(ctx context.Context) error { return handle().during(ctx, context.Cause) }
		if handle().try != nil {
			calls[k.name+" Try"] = func(ctx context.Context) error { return handle().try(ctx) }
		}
	}
	return calls
}

func TestLostSession_LoopDoesNotSpin(t *testing.T) {
	t.Parallel()
	lostSessionTest(t, func(t *testing.T, l *lockTest) {
		began := time.Now()
		for range promptLostCalls {
			require.Error(t, l.mutex.Lock(t.Context()))
		}
		require.Zero(t, time.Since(began), "the first calls are no loop yet")

		for name, call := range acquisitions(l) {
			began := time.Now()
			for range 100 {
				require.Error(t, call(t.Context()), name)
			}
			require.Equal(t, 100*lostCallDelay, time.Since(began), name)
		}
	})
}

func TestLostSession_LoopReachesItsDeadline(t *testing.T) {
	t.Parallel()
	lostSessionTest(t, func(t *testing.T, l *lockTest) {
		for name, call := range acquisitions(l) {
			loss := call(t.Context())
			require.Error(t, loss, name)

			ctx, cancel := context.WithTimeout(t.Context(), 50*lostCallDelay+lostCallDelay/2)
			for calls := 0; ctx.Err() == nil; calls++ {
				require.Less(t, calls, 100, "%s lets no time pass", name)
				require.Equal(t, loss, call(ctx), "%s hides the loss", name)
				synctest.Wait() // the timer of ctx may be due
			}

			want := context.DeadlineExceeded
			if name == "DoubleBarrier" { // it reports the loss even then, so a caller may pass Session.Ctx
				want = concurrency.ErrSessionExpired
			}
			require.ErrorIs(t, call(ctx), want, name)
			cancel()
		}
	})
}

func TestLostSession_FormerLeaderProclaimsInALoop(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		elected := concurrency.NewElection(l.session, l.name)
		require.NoError(t, elected.Campaign(t.Context(), "value"))
		resumed := concurrency.ResumeElection(l.session, l.name, elected.Key(), elected.Rev())
		revoke(t, l.outside, l.session)
		<-l.session.Done()

		for _, e := range []*concurrency.Election{elected, resumed} {
			began := time.Now()
			for range promptLostCalls + 10 {
				require.Equal(t, concurrency.ErrElectionNotLeader, e.Proclaim(t.Context(), "other"))
			}
			require.GreaterOrEqual(t, time.Since(began), 10*lostCallDelay)
		}
	})
}

func TestLostSession_ManyGoroutines(t *testing.T) {
	t.Parallel()
	lostSessionTest(t, func(t *testing.T, l *lockTest) {
		duration := func(ctx context.Context, call func(context.Context) error, want error) time.Duration {
			began := time.Now()
			together(200, func(int) { assert.ErrorIs(t, call(ctx), want) })
			return time.Since(began)
		}

		local := concurrency.NewLocalMutex(l.session, l.name)
		require.Equal(t, lostCallDelay, duration(t.Context(), local.Lock, concurrency.ErrSessionExpired), "the delays don't add up")

		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(lostCallDelay/2, cancel)
		require.Equal(t, lostCallDelay/2, duration(ctx, l.mutex.Lock, rpctypes.ErrLeaseNotFound))
		require.Zero(t, duration(ctx, l.mutex.Lock, context.Canceled))

		l.client.Close()
		require.Zero(t, duration(t.Context(), l.mutex.Lock, context.Canceled))
	})
}
