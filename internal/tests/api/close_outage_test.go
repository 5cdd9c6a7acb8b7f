package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// These tests are about a session that is closed while etcd is down for several TTLs. etcd then gives its lease a new TTL.

// An interruptedJob holds a lock when the outage begins.
type interruptedJob struct {
	*lockTest
	bubble *virtual.Bubble
	trace  *record
	close  func() error
}

const (
	interruptedTTL = 20 * time.Second
	longOutage     = 4 * interruptedTTL
)

// eachInterruptedJob runs test for each way in which Close can give up.
func eachInterruptedJob(t *testing.T, test func(t *testing.T, j interruptedJob)) {
	t.Parallel()
	for name, closeSession := range map[string]func(s *concurrency.Session, cancelParent func()) error{
		"Close": func(s *concurrency.Session, _ func()) error { return s.Close() },
		"CloseContext times out": func(s *concurrency.Session, _ func()) error {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			return s.CloseContext(ctx)
		},
		"the parent context ends during Close": func(s *concurrency.Session, cancelParent func()) error {
			time.AfterFunc(time.Second, cancelParent)
			return s.Close()
		},
		"the parent context ends before Close": func(s *concurrency.Session, cancelParent func()) error {
			cancelParent()
			return s.Close()
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, j := b.T(), interruptedJob{bubble: b, trace: &record{}}
				parent, cancel := context.WithCancel(t.Context())
				defer cancel()
				ttl := concurrency.WithTTL(int(interruptedTTL.Seconds()))
				j.lockTest = lockTestIn(b, "lock", ttl, concurrency.WithContext(parent), j.trace.option())
				j.close = func() error { return closeSession(j.session, cancel) }
				require.NoError(t, j.mutex.Lock(t.Context()))
				test(t, j)
			})
		})
	}
}

// endInAnOutage stops etcd, unlocks and closes the session. It returns a few seconds before etcd is back, which back waits for.
func (j interruptedJob) endInAnOutage(t *testing.T) (back func()) {
	t.Helper()
	nearlyOver := time.After(longOutage - 5*time.Second)
	restart := etcdtest.Go(func() error { return j.bubble.Restart(longOutage) })
	time.Sleep(time.Second)
	require.NoError(t, j.mutex.Unlock(t.Context())) // when the session ends
	require.Error(t, j.close())
	<-nearlyOver
	return func() { require.NoError(t, restart.Wait(t)) }
}

func TestCloseInAnOutage_FreesTheLockWhenEtcdIsBack(t *testing.T) {
	eachInterruptedJob(t, func(t *testing.T, j interruptedJob) {
		back := j.endInAnOutage(t)
		hooks := j.trace.names()
		j.faults.Refuse(fault.Revoke, 1, codes.Unavailable, "etcdserver: leader changed")
		back()

		next := concurrency.NewMutex(session(t, j.outside), j.name)
		require.NoError(t, within(t, 3*time.Second, func() error { return next.Lock(t.Context()) }))
		require.Equal(t, hooks, j.trace.names(), "hooks after Close")
	})
}

func TestCloseInAnOutage_SparesALeaseThatOthersMayKnow(t *testing.T) {
	t.Parallel()
	for name, before := range map[string]bool{"its ID was asked for before": true, "its ID is asked for afterwards": false} {
		t.Run(name, func(t *testing.T) {
			eachInterruptedJob(t, func(t *testing.T, j interruptedJob) {
				if before {
					j.session.Lease()
				}
				back := j.endInAnOutage(t)
				id := j.session.Lease()
				back()

				successor := concurrency.NewMutex(session(t, j.outside, concurrency.WithLease(id)), j.name)
				require.NoError(t, successor.Lock(t.Context()))
				time.Sleep(2 * interruptedTTL)
				require.True(t, j.owns(t, successor))
			})
		})
	}
}

func TestCloseInAnOutage_LeavesNothingAfterTheClient(t *testing.T) {
	eachInterruptedJob(t, func(t *testing.T, j interruptedJob) {
		back := j.endInAnOutage(t)
		require.NotEmpty(t, j.bubble.LibraryGoroutines())
		j.client.Close()
		require.Empty(t, j.bubble.LibraryGoroutines())
		back()
	})
}

func TestCloseInAnOutage_OutlastsAnotherOutage(t *testing.T) {
	eachInterruptedJob(t, func(t *testing.T, j interruptedJob) {
		back := j.endInAnOutage(t)
		revocations := j.faults.HoldAll(fault.Revoke)
		back()
		requireClosed(t, revocations.Reached(), "the revocation")
		time.AfterFunc(longOutage-time.Second, revocations.Open)
		require.NoError(t, j.bubble.Restart(longOutage))

		time.Sleep(3 * time.Second)
		require.Empty(t, etcdtest.Keys(t, j.outside, j.name))
	})
}

// With a session for each request, revocations that never ended would pile up.
func TestCloseInAnOutage_StopsOnceTheLeaseHasExpired(t *testing.T) {
	eachInterruptedJob(t, func(t *testing.T, j interruptedJob) {
		j.faults.Refuse(fault.Revoke, 1e6, codes.Unimplemented, "unexpected HTTP status code received from server: 404 (Not Found)")
		j.endInAnOutage(t)()
		time.Sleep(3 * interruptedTTL)
		require.Empty(t, j.bubble.LibraryGoroutines())
	})
}

func TestCloseInAnOutage_RevokesWithTheValuesOfTheSession(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		c, _ := b.Client("client", grpc.WithChainUnaryInterceptor(checkRevocations))
		s := session(t, c, concurrency.WithTTL(10), concurrency.WithContext(withCredentials(t.Context(), "valid")))
		restart := etcdtest.Go(func() error { return b.Restart(20 * time.Second) })
		time.Sleep(time.Second)
		require.Equal(t, context.DeadlineExceeded, s.Close())
		require.NoError(t, restart.Wait(t))

		time.Sleep(3 * time.Second)
		leases, err := c.Leases(t.Context())
		require.NoError(t, err)
		require.Empty(t, leases.Leases)
	})
}

// The auth token expires during the outage.
func TestCloseInAnOutage_CostsLittleInAnHour(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, admin, _ := remote(b)
		require.NoError(t, etcdtest.EnableAuth(t.Context(), admin, "secret", nil))
		c, meter := meteredClient(b, "root", "secret")
		var sessions []*concurrency.Session
		for range 50 {
			sessions = append(sessions, session(t, c))
		}
		for _, s := range sessions {
			time.AfterFunc(time.Second, func() { s.Close() })
		}
		meter.take()
		require.NoError(t, b.Restart(time.Hour))

		time.Sleep(3 * time.Second)
		cost := meter.take()
		require.LessOrEqual(t, cost.logins, 5)
		require.Less(t, cost.requests, 50*len(sessions), "about 30 for each, of which most are hedges during the outage")
		leases, err := c.Leases(t.Context())
		require.NoError(t, err)
		require.Empty(t, leases.Leases)
	})
}
