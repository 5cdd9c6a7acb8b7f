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
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// In these tests, a call of a Locks with MaxWait(0) meets another call that holds or awaits its name.

var tries = concurrency.MaxWait(0)

func TestTry_IsNotRefusedForAnotherTenant(t *testing.T) {
	for kind, opts := range map[string][]concurrency.LockOption{"lock": {tries}, "permit": {tries, concurrency.Permits(1)}} {
		for _, s := range setups {
			t.Run(kind+"/"+s.name, func(t *testing.T) {
				virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
					t := b.T()
					red, blue := s.open(b)
					red.atWork.Add(1)
					blue.atWork.Add(1)
					try := func(u *tenant) error { return u.process.lock(name, opts...).do(u.context(), noWork) }

					rival := concurrency.NewMutex(red.outside, name)
					require.NoError(t, rival.Lock(t.Context()))
					l := red.lock(name, opts[1:]...)
					waiting := etcdtest.Go(func() error { return red.call(l.acquire) })
					time.Sleep(time.Second)
					require.NoError(t, try(blue), "while red waits")
					require.ErrorIs(t, try(red), concurrency.ErrLocked)

					require.NoError(t, rival.Unlock(t.Context()))
					require.NoError(t, waiting.Wait(t))
					require.NoError(t, try(blue), "while red holds")
					require.ErrorIs(t, try(red), concurrency.ErrLocked)
					red.must(l.release)
				})
			})
		}
	}
}

func TestTry_ManyTenantsAtOnce(t *testing.T) {
	const tenants = 200
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		var requests atomic.Int64
		route := router(func(ctx context.Context) string { return inValue.read(ctx) + "/" })
		p := newProcess(b, "shared", append(route.dialOptions(), grpc.WithChainUnaryInterceptor(countKV(&requests)))...)
		p.network.SetRoundTrip(virtual.RoundTrip{Min: 20 * time.Millisecond, Max: 20 * time.Millisecond})

		locks := make([]lock, tenants)
		var all sync.WaitGroup
		for i := range locks {
			locks[i] = p.lock(name)
			all.Go(func() { assert.NoError(t, locks[i].try(as(fmt.Sprint(i)))) })
		}
		all.Wait()
		require.LessOrEqual(t, requests.Load(), int64(4*tenants), "a join and an audit for each, and two reads that its rivals share")

		for _, l := range locks {
			require.NoError(t, l.release(t.Context()))
		}
	})
}

func TestTry_BurstForPermitsCostsARequestEach(t *testing.T) {
	const calls, permits = 200, 20
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		var requests, won atomic.Int64
		p := newProcess(b, "shared", grpc.WithChainUnaryInterceptor(countKV(&requests)))
		p.network.SetRoundTrip(virtual.RoundTrip{Min: 45 * time.Millisecond, Max: 55 * time.Millisecond})

		var all sync.WaitGroup
		for range calls {
			all.Go(func() {
				err := p.lock(name, tries, concurrency.Permits(permits)).do(t.Context(), func(context.Context) error {
					won.Add(1)
					time.Sleep(3 * time.Second)
					return nil
				})
				if err != nil {
					assert.ErrorIs(t, err, concurrency.ErrLocked)
				}
			})
		}
		all.Wait()
		require.EqualValues(t, permits, won.Load())
		require.LessOrEqual(t, requests.Load(), int64(calls+4*permits), "a holder also joins again, is audited, and releases")
	})
}

// More calls arrive than may join at once, so the try finds a backlog.
func TestTry_GetsAPermitThatNobodyHasClaimed(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, p := b.T(), newProcess(b, "shared", grpc.WithChainUnaryInterceptor(countKV(new(atomic.Int64))))
		p.network.SetRoundTrip(virtual.RoundTrip{Min: 5 * time.Millisecond, Max: 50 * time.Millisecond})
		permits := concurrency.Permits(42)
		work := func(context.Context) error {
			time.Sleep(time.Second)
			return nil
		}

		for range 20 {
			var all sync.WaitGroup
			for range 40 {
				all.Go(func() { assert.NoError(t, p.lock(name, permits).do(t.Context(), work)) })
			}
			time.Sleep(time.Millisecond)
			require.NoError(t, p.lock(name, tries, permits).do(t.Context(), noWork))
			all.Wait()
		}
	})
}

// At any time, some call is taking or releasing a permit.
func TestTry_SteadyLoadForPermitsGetsAnswers(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, p := b.T(), newProcess(b, "shared", grpc.WithChainUnaryInterceptor(countKV(new(atomic.Int64))))
		p.network.SetRoundTrip(virtual.RoundTrip{Min: 45 * time.Millisecond, Max: 55 * time.Millisecond})

		var all sync.WaitGroup
		for range 600 {
			all.Go(func() {
				err := p.lock(name, tries, concurrency.Permits(20)).do(t.Context(), func(context.Context) error {
					time.Sleep(200 * time.Millisecond)
					return nil
				})
				if err != nil {
					assert.ErrorIs(t, err, concurrency.ErrLocked)
				}
			})
			time.Sleep(5 * time.Millisecond)
		}
		all.Wait()
	})
}

// evictUnnoticed deletes the keys of the name. The process has to have a [deafWatcher].
func evictUnnoticed(b *virtual.Bubble, prefix string) {
	time.Sleep(time.Second) // so that the first audit is over
	outside, _ := b.Client("operator")
	_, err := outside.Delete(b.T().Context(), prefix, clientv3.WithPrefix())
	require.NoError(b.T(), err)
}

func TestTry_IsRefusedBesideAHolderThatHasLostItsLock(t *testing.T) {
	for kind, c := range map[string]struct{ holder, try []concurrency.LockOption }{
		"exclusive": {},
		"reader":    {try: []concurrency.LockOption{concurrency.Shared()}},
		"permit":    {[]concurrency.LockOption{concurrency.Permits(1)}, []concurrency.LockOption{concurrency.Permits(1)}},
	} {
		t.Run(kind, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, p := b.T(), newProcess(b, "shared")
				p.client.Watcher = deafWatcher{p.client.Watcher}
				holder, second := p.lock(name, c.holder...), p.lock(name, c.try...)
				require.NoError(t, holder.acquire(t.Context()))
				evictUnnoticed(b, name)

				require.ErrorIs(t, second.try(t.Context()), concurrency.ErrLocked)
				require.NoError(t, holder.ctx().Err(), "it has noticed the loss, so the test shows less than it should")
				require.Empty(t, etcdtest.Keys(t, p.client, name))

				require.ErrorIs(t, holder.release(t.Context()), concurrency.ErrLockLost)
				require.NoError(t, second.try(t.Context()))
				require.NoError(t, second.release(t.Context()))
			})
		})
	}
}

// Blue's try holds beside red, so the queue of the process knows only of red.
func TestTry_ThatHasLostItsLockKeepsAWaiterOut(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		route := router(func(ctx context.Context) string { return inValue.read(ctx) + "/" })
		p := newProcess(b, "shared", route.dialOptions()...)
		p.client.Watcher = deafWatcher{p.client.Watcher}
		red, blue, waiter := p.lock(name), p.lock(name), p.lock(name)
		require.NoError(t, red.acquire(as("red")))
		require.NoError(t, blue.try(as("blue")))
		require.NoError(t, red.release(t.Context()))
		evictUnnoticed(b, "blue/")

		waiting := etcdtest.Go(func() error { return waiter.acquire(as("blue")) })
		time.Sleep(5 * time.Minute)
		select {
		case <-waiting.Done():
			require.FailNow(t, "two goroutines hold the lock")
		default:
		}
		outside, _ := b.Client("outside")
		require.Empty(t, etcdtest.Keys(t, outside, "blue/"), "the waiter blocks other processes")

		require.ErrorIs(t, blue.release(t.Context()), concurrency.ErrLockLost)
		require.NoError(t, waiting.Wait(t))
		require.NoError(t, waiter.release(t.Context()))
	})
}

func TestTry_BesideAnotherTenantEndsWithClose(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		route := router(func(ctx context.Context) string { return inValue.read(ctx) + "/" })
		p := newProcess(b, "shared", route.dialOptions()...)
		var all sync.WaitGroup
		for _, tenant := range []string{"red", "blue"} {
			all.Go(func() {
				assert.ErrorIs(t, p.lock(name, tries).do(as(tenant), func(ctx context.Context) error {
					<-ctx.Done()
					return context.Cause(ctx)
				}), concurrency.ErrClosed)
			})
		}
		time.Sleep(time.Second)

		require.NoError(t, p.locks.Close(t.Context()))
		all.Wait()
	})
}
