package api_test

import (
	"context"
	"fmt"
	"runtime"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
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

// beginOutage stops etcd, and returns a function that waits until it is back.
func (j interruptedJob) beginOutage(t *testing.T) (back func()) {
	over := time.After(longOutage)
	restart := etcdtest.Go(func() error { return j.bubble.Restart(longOutage) })
	time.Sleep(time.Second)
	return func() {
		<-over
		require.NoError(t, restart.Wait(t))
	}
}

// endInAnOutage stops etcd, unlocks and closes the session. It returns a few seconds before etcd is back, which back waits for.
func (j interruptedJob) endInAnOutage(t *testing.T) (back func()) {
	t.Helper()
	nearlyOver := time.After(longOutage - 5*time.Second)
	back = j.beginOutage(t)
	require.NoError(t, j.mutex.Unlock(t.Context())) // when the session ends
	require.Error(t, j.close())
	<-nearlyOver
	return back
}

func TestCloseInAnOutage_FreesTheLockWhenEtcdIsBack(t *testing.T) {
	eachInterruptedJob(t, func(t *testing.T, j interruptedJob) {
		back := j.endInAnOutage(t)
		hooks := j.trace.names()
		j.faults.Refuse(fault.Txn, 1, codes.Unavailable, "etcdserver: leader changed")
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
				time.Sleep(3 * time.Second)
				require.NotEmpty(t, etcdtest.Keys(t, j.outside, j.name))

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
		deletions := j.faults.HoldAll(fault.Txn)
		back()
		requireClosed(t, deletions.Reached(), "the deletion")
		time.AfterFunc(longOutage-time.Second, deletions.Open)
		require.NoError(t, j.bubble.Restart(longOutage))

		time.Sleep(3 * time.Second)
		require.Empty(t, etcdtest.Keys(t, j.outside, j.name))
	})
}

// With a session for each request, deletions that never ended would pile up.
func TestCloseInAnOutage_StopsOnceTheLeaseHasExpired(t *testing.T) {
	eachInterruptedJob(t, func(t *testing.T, j interruptedJob) {
		j.faults.Refuse(fault.Txn, 1e6, codes.Unimplemented, "unexpected HTTP status code received from server: 404 (Not Found)")
		j.endInAnOutage(t)()
		time.Sleep(3 * interruptedTTL)
		require.Empty(t, j.bubble.LibraryGoroutines())
	})
}

// Anybody can read the lease from a key that is held, and continue with it.
func TestCloseInAnOutage_FreesOnlyWhatWasReleased(t *testing.T) {
	eachInterruptedJob(t, func(t *testing.T, j interruptedJob) {
		leader := concurrency.NewElection(j.session, "election")
		require.NoError(t, leader.Campaign(t.Context(), "old"))
		key, rev := leader.Key(), leader.Rev()
		resp, err := j.outside.Get(t.Context(), key)
		require.NoError(t, err)

		back := j.beginOutage(t)
		go j.mutex.Unlock(t.Context()) // Close interrupts it
		time.Sleep(time.Second)
		require.Error(t, j.close())
		back()

		time.Sleep(3 * time.Second)
		require.Empty(t, etcdtest.Keys(t, j.outside, j.name))
		successor := session(t, j.outside, concurrency.WithLease(clientv3.LeaseID(resp.Kvs[0].Lease)))
		time.Sleep(2 * interruptedTTL)
		require.NoError(t, concurrency.ResumeElection(successor, "election/", key, rev).Proclaim(t.Context(), "new"))
	})
}

// Upstream's release ends with its context, so a successor can continue with the key.
func TestCloseInAnOutage_DeletesNothingAfterTheContextOfTheRelease(t *testing.T) {
	t.Parallel()
	for name, timeout := range map[string]time.Duration{"before the session's end": time.Second, "after it": longOutage - 10*time.Second} {
		t.Run(name, func(t *testing.T) {
			eachInterruptedJob(t, func(t *testing.T, j interruptedJob) {
				writer := j.rw()
				require.NoError(t, j.mutex.Unlock(t.Context()))
				require.NoError(t, writer.Lock(t.Context()))
				leader := concurrency.NewElection(j.session, "election")
				require.NoError(t, leader.Campaign(t.Context(), ""))

				back := j.beginOutage(t)
				ctx, cancel := context.WithCancel(t.Context())
				time.AfterFunc(timeout, cancel)
				_, _ = writer.Unlock(ctx), leader.Resign(ctx) // these return nil if the session ends first
				require.Error(t, j.close())
				_ = writer.Unlock(ctx)
				back()

				time.Sleep(3 * time.Second)
				require.NotEmpty(t, etcdtest.Keys(t, j.outside, j.name))
				require.NotEmpty(t, etcdtest.Keys(t, j.outside, "election"))
			})
		})
	}
}

// As with upstream, a successor can continue with the key of a waiter that the program has not canceled.
func TestCloseInAnOutage_DeletesOnlyTheKeyOfACanceledWaiter(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		wait     time.Duration // from the start of the outage
		canceled bool
	}{
		"canceled at once":                     {0, true},
		"canceled after the session's end":     {interruptedTTL, true},
		"not canceled":                         {0, false},
		"not canceled after the session's end": {interruptedTTL, false},
	} {
		t.Run(name, func(t *testing.T) {
			eachInterruptedJob(t, func(t *testing.T, j interruptedJob) {
				j.put(t, "other/holder", clientv3.NoLease)
				ctx, cancel := context.WithCancel(t.Context())
				waiter := startBlocked(t, ctx, concurrency.NewMutex(j.session, "other").Lock)
				back := j.beginOutage(t)
				time.Sleep(tc.wait)
				keys := 2
				if tc.canceled {
					cancel()
					require.Equal(t, context.Canceled, waiter.Wait(t))
					keys = 1
				}
				require.Error(t, j.close())
				require.Error(t, waiter.Wait(t))
				cancel() // as a deferred call would
				back()

				time.Sleep(3 * time.Second)
				require.Len(t, etcdtest.Keys(t, j.outside, "other/"), keys)
			})
		})
	}
}

func TestCloseInAnOutage_FinishesAReleaseThatWasRepeated(t *testing.T) {
	eachInterruptedJob(t, func(t *testing.T, j interruptedJob) {
		back := j.beginOutage(t)
		require.Error(t, j.mutex.Unlock(cancelled()))
		require.NoError(t, j.mutex.Unlock(t.Context()))
		require.Error(t, j.close())
		back()

		time.Sleep(3 * time.Second)
		require.Empty(t, etcdtest.Keys(t, j.outside, j.name))
	})
}

func TestCloseInAnOutage_LeavesNothingIfNothingWasReleased(t *testing.T) {
	eachInterruptedJob(t, func(t *testing.T, j interruptedJob) {
		back := j.beginOutage(t)
		require.Error(t, j.close())
		time.Sleep(2 * interruptedTTL)
		j.faults.Reset()
		back()
		time.Sleep(3 * time.Second)
		require.Zero(t, j.faults.Count(fault.Txn)+j.faults.Count(fault.Revoke)+j.faults.Count(fault.TimeToLive))
		require.NotEmpty(t, etcdtest.Keys(t, j.outside, j.name))
	})
}

// The auth token expires during the outage.
func TestCloseInAnOutage_CostsLittleInAnHour(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, admin, _ := remote(b)
		require.NoError(t, etcdtest.EnableAuth(t.Context(), admin, "secret", nil))
		c, meter := meteredClient(b, "root", "secret")
		var jobs []func()
		for i := range 50 {
			s := session(t, c)
			m := concurrency.NewMutex(s, fmt.Sprint("lock/", i))
			require.NoError(t, m.Lock(t.Context()))
			jobs = append(jobs, func() { m.Unlock(t.Context()); s.Close() })
		}
		for _, end := range jobs {
			time.AfterFunc(time.Second, end)
		}
		meter.take()
		require.NoError(t, b.Restart(time.Hour))

		time.Sleep(3 * time.Second)
		cost := meter.take()
		require.LessOrEqual(t, cost.logins, 5)
		require.Less(t, cost.requests, 50*len(jobs), "about 30 for each, of which most are hedges during the outage")
		require.Empty(t, etcdtest.Keys(t, c, "lock"))
	})
}

// A server may have a session for each request, and the context of a request can be large.
func TestClose_KeepsNoContext(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		c, _ := b.Client("client")
		session(t, c) // the first session opens the streams
		value := func() weak.Pointer[[1024]byte] {
			v := new([1024]byte)
			ctx, cancel := context.WithCancel(context.WithValue(context.Background(), tenantKey{}, v))
			s, err := concurrency.NewSession(c, concurrency.WithContext(ctx))
			cancel()
			require.NoError(t, err)
			require.Equal(t, context.Canceled, s.Close())
			return weak.Make(v)
		}()
		c.Close()
		time.Sleep(5 * time.Second)
		for i := 0; i < 5 && value.Value() != nil; i++ {
			runtime.GC()
		}
		require.True(t, value.Value() == nil, "the context is still reachable")
	})
}
