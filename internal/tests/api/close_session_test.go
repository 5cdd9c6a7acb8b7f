package api_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestSession_CloseContext(t *testing.T) {
	t.Parallel()
	t.Run("revokes the lease", func(t *testing.T) {
		t.Parallel()
		s := session(t, client(t))
		require.NoError(t, s.CloseContext(t.Context()))
		require.False(t, lives(t, client(t), s.Lease()))
		require.NoError(t, s.CloseContext(t.Context()))
	})
	t.Run("gives up with its context", func(t *testing.T) {
		virtualLockTest(t, func(t *testing.T, l *lockTest) {
			l.network.Stall(stallTime)
			ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
			defer cancel()
			require.Equal(t, context.DeadlineExceeded, within(t, time.Second, func() error { return l.session.CloseContext(ctx) }))
			require.Equal(t, context.Canceled, context.Cause(l.session.Ctx()))
		})
	})
}

func TestSession_Orphan(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	t.Run("leaves the lease, which expires after at most its TTL", func(t *testing.T) {
		virtualLockTest(t, func(t *testing.T, l *lockTest) {
			l.session.Orphan()
			require.True(t, isClosed(l.session.Done()))
			require.True(t, lives(t, l.outside, l.session.Lease()))
			time.Sleep(l.session.TTL() + 2*time.Second) // the server looks for expired leases from time to time
			require.False(t, lives(t, l.outside, l.session.Lease()))
			require.Equal(t, "no calls", l.faults.String())
			require.Equal(t, rpctypes.ErrLeaseNotFound, l.mutex.Lock(t.Context()))
		})
	})
	t.Run("and a call that hangs ends with the client", func(t *testing.T) {
		virtualLockTest(t, func(t *testing.T, l *lockTest) {
			l.session.Orphan()
			l.faults.Hold(fault.Txn, 1)
			call := startBlocked(t, t.Context(), l.mutex.Lock)
			require.NoError(t, l.client.Close())
			require.Equal(t, context.Canceled, promptly(t, call))
		})
	})
	t.Run("and a wait ends when it does", func(t *testing.T) {
		t.Parallel()
		c, name := client(t), prefix(t)
		s := session(t, c)
		require.NoError(t, concurrency.NewMutex(session(t, c), name).Lock(ctx))
		call := etcdtest.Go(func() error { return concurrency.NewMutex(s, name).Lock(ctx) })
		etcdtest.WaitKeys(t, c, name, 2)
		s.Orphan()
		revoke(t, c, s)
		require.Equal(t, concurrency.ErrSessionExpired, call.Wait(t))
	})
}

// The wait depends neither on responses about the key nor on the revocation.
func TestSession_CloseEndsWaitsBeforeItIsAnswered(t *testing.T) {
	t.Parallel()
	l := newLockTest(t, concurrency.WithTTL(600)) // after a third of it the revocation is sent again
	l.held(t)
	call := l.waiting(t, t.Context(), l.mutex, 2)
	revocation := l.faults.Hold(fault.Revoke, 1)
	closing := etcdtest.Go(l.session.Close)
	require.Equal(t, concurrency.ErrSessionExpired, call.Wait(t))
	l.waitKeys(t, 2)
	revocation.Open()
	require.NoError(t, closing.Wait(t))
	l.waitKeys(t, 1)
}

func TestSession_CloseRevokesTheLeaseInOneCall(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	c, f := interceptedClient(t)
	name := prefix(t)
	s := session(t, c)
	require.NoError(t, concurrency.NewMutex(s, name).Lock(ctx))
	f.Reset()
	require.NoError(t, s.Close())
	require.Equal(t, "Revoke 1", f.String())
	etcdtest.WaitKeys(t, c, name, 0)
	require.False(t, lives(t, c, s.Lease()))
	require.Equal(t, rpctypes.ErrLeaseNotFound, concurrency.NewMutex(s, name).Lock(ctx))
}

func TestSession_CloseEndsCallsThatHang(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.faults.Hold(fault.Txn, 1)
		call := startBlocked(t, t.Context(), l.mutex.Lock)
		require.NoError(t, within(t, time.Second, l.session.Close))
		require.Equal(t, concurrency.ErrSessionExpired, promptly(t, call))
	})
}

// untilSessionEnds is a context that a program makes of Session.Done. Whoever cancels a context that is derived from it
// calls that method, even in the middle of ending the session.
type untilSessionEnds struct {
	context.Context
	session *concurrency.Session
}

func (ctx untilSessionEnds) Done() <-chan struct{} { return ctx.session.Done() }

func (ctx untilSessionEnds) Err() error {
	select {
	case <-ctx.Done():
		return context.Canceled
	default:
		return nil
	}
}

func TestSession_EndsACallWhoseContextAsksTheSession(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*lockTest){
		"it is closed":         func(l *lockTest) { l.session.Close() },
		"its client is closed": func(l *lockTest) { l.client.Close() },
		"its deadline passes": func(l *lockTest) {
			l.network.Stall(2 * l.session.TTL())
			time.Sleep(2 * l.session.TTL())
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtualLockTest(t, func(t *testing.T, l *lockTest) {
				l.faults.HoldAll(fault.Txn)
				call := startBlocked(t, untilSessionEnds{context.Background(), l.session}, l.mutex.Lock)
				end(l)
				require.Error(t, promptly(t, call))
			})
		})
	}
}

// A program may guard its current session with a lock, under which it also closes that session.
func TestSession_CloseDoesNotWaitForTheContextOfACall(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		guard := make(chan struct{}, 1) // unlike a mutex, it lets virtual time go on
		ctx := hookedContext{t.Context(), func() {
			guard <- struct{}{}
			<-guard
		}}
		l.faults.Hold(fault.Txn, 1)
		call := startBlocked(t, ctx, l.mutex.Lock)

		guard <- struct{}{}
		closing := etcdtest.Go(l.session.Close)
		time.Sleep(time.Second)
		waited := closing.Running()
		<-guard

		require.False(t, waited)
		require.NoError(t, closing.Wait(t))
		require.Error(t, promptly(t, call))
	})
}

func TestSession_CloseTwiceAtOnce(t *testing.T) {
	t.Parallel()
	c, f := interceptedClient(t)
	s := session(t, c)
	revocation := f.HoldAnswer(fault.Revoke, 1)
	first := etcdtest.Go(s.Close)
	requireClosed(t, revocation.Reached(), "the revocation")
	require.NoError(t, s.Close())
	revocation.Open()
	require.NoError(t, first.Wait(t))
	require.Equal(t, 2, f.Count(fault.Revoke), "none is called off")
}

func TestSession_CloseRetriesOverTransientFaults(t *testing.T) {
	t.Parallel()
	c, f := interceptedClient(t)
	s := session(t, c)
	f.Refuse(fault.Revoke, 1, codes.Unavailable, "etcdserver: leader changed")
	f.LoseAnswer(fault.Revoke, 2, nil)
	require.NoError(t, s.Close())
	require.Equal(t, 3, f.Count(fault.Revoke))
	require.False(t, lives(t, c, s.Lease()))
}

// etcd gives the lease a new TTL when it is back, so the key would block the lock for that long.
func TestSession_CloseOfAnExpiredSessionTriesForATTL(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, l := b.T(), lockTestIn(b, "lock", concurrency.WithTTL(30))
		require.NoError(t, l.mutex.Lock(t.Context()))
		closing := etcdtest.Go(func() error {
			<-l.session.Done()
			return l.session.Close()
		})

		require.NoError(t, b.Restart(45*time.Second))
		require.NoError(t, within(t, stallTime, func() error { return closing.Wait(t) }))
		require.Empty(t, etcdtest.Keys(t, l.outside, "lock/"))
	})
}

func TestSession_CloseThatFailedCanBeRetried(t *testing.T) {
	t.Parallel()
	c, f := interceptedClient(t)
	s := session(t, c)
	f.Refuse(fault.Revoke, 1, codes.PermissionDenied, "etcdserver: permission denied")
	require.ErrorIs(t, s.Close(), rpctypes.ErrPermissionDenied)
	require.NoError(t, s.Close())
	require.False(t, lives(t, c, s.Lease()))
}

func TestSession_CloseEndsWithTheContextOfTheSession(t *testing.T) {
	t.Parallel()
	p, c := proxied(t, server(t))
	given, cancel := context.WithCancel(t.Context())
	s := session(t, c, concurrency.WithContext(given))
	revokedAtEnd(t, client(t), s.Lease())
	p.Stall()
	call := etcdtest.Go(s.Close)
	requireClosed(t, s.Done(), "Close has begun")
	cancel()
	require.Equal(t, context.Canceled, call.Wait(t))
}

func TestSession_CloseOnAClosedClient(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		withContext := session(t, l.client, concurrency.WithContext(t.Context()))
		require.NoError(t, l.client.Close())
		require.Equal(t, context.Canceled, within(t, time.Second, l.session.Close))
		require.Equal(t, context.Canceled, within(t, time.Second, withContext.Close))
	})
}

func TestSession_CloseWhileAFailedAcquisitionCleansUp(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		l.faults.Hold(fault.Txn, 1)
		ctx, cancel := context.WithCancel(t.Context())
		call := startBlocked(t, ctx, l.mutex.Lock)
		read := l.faults.Hold(fault.Get, 1)
		cancel()
		requireClosed(t, read.Reached(), "the cleanup")
		require.NoError(t, within(t, time.Second, l.session.Close))
		require.Equal(t, context.Canceled, call.Wait(t))
		require.False(t, lives(t, l.outside, l.session.Lease()))
	})
}

// stubborn is a KV whose reads don't end with their context, but when the gate is opened.
type stubborn struct {
	clientv3.KV
	reached, gate chan struct{}
	once          sync.Once
	running       atomic.Int32
}

func (k *stubborn) Get(
	ctx context.Context, key string, opts ...clientv3.OpOption,
) (*clientv3.GetResponse, error) {
	k.running.Add(1)
	defer k.running.Add(-1)
	k.once.Do(func() { close(k.reached) })
	<-k.gate
	return k.KV.Get(context.WithoutCancel(ctx), key, opts...)
}

func TestSession_CloseWaitsForWhatRunsInTheBackground(t *testing.T) {
	t.Parallel()
	c, name := client(t), prefix(t)
	kv := &stubborn{KV: c.KV, reached: make(chan struct{}), gate: make(chan struct{})}
	c.KV = kv
	f := counted(t, c)
	s := session(t, c)
	join := f.HoldAnswer(fault.Txn, 1)
	ctx, cancel := context.WithCancel(t.Context())
	call := etcdtest.Go(func() error { return concurrency.NewMutex(s, name).Lock(ctx) })
	requireClosed(t, join.Reached(), "the join")
	cancel()
	requireClosed(t, kv.reached, "the clean-up")
	require.Equal(t, context.Canceled, call.Wait(t))
	var running int32
	f.Before(fault.Revoke, 1, func() { running = kv.running.Load() })
	closing := etcdtest.Go(s.Close)
	requireClosed(t, s.Done(), "the session ends")
	close(kv.gate)
	require.NoError(t, closing.Wait(t))
	require.Zero(t, running, "the lease was revoked under the clean-up")
}

func TestClose_OfAFailedNewSession(t *testing.T) {
	t.Parallel()
	s, err := concurrency.NewSession(client(t), concurrency.WithContext(cancelled()))
	require.Error(t, err)

	require.NoError(t, s.Close())
	require.NoError(t, s.CloseContext(t.Context()))
	require.NotPanics(t, s.Orphan)
}
