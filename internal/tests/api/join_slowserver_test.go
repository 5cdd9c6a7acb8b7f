package api_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

// A stream takes 100 free locks a second, each with a deadline of a second.
type stream struct {
	calls sync.WaitGroup

	mu        sync.Mutex
	latencies []time.Duration // of the calls that have succeeded
	failed    int
}

// run begins n calls, and returns when all have returned. It calls each with the number of the call, unless it is nil.
func (s *stream) run(t *testing.T, on library.Session, n int, each func(i int)) {
	arrivals := rand.New(rand.NewPCG(1, 1))
	for i := range n {
		s.calls.Go(func() { s.call(t, on.NewMutex(fmt.Sprint("orders/", i))) })
		if each != nil {
			each(i)
		}
		time.Sleep(time.Duration(arrivals.ExpFloat64() * float64(10*time.Millisecond)))
	}
	s.calls.Wait()
}

func (s *stream) call(t *testing.T, m library.Mutex) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	began := time.Now()
	err := m.Lock(ctx)
	s.mu.Lock()
	if err == nil {
		s.latencies = append(s.latencies, time.Since(began))
	} else {
		s.failed++
	}
	s.mu.Unlock()
	if err == nil {
		assert.NoError(t, m.Unlock(t.Context()))
	}
}

// warmSession returns a session that has seen the server when it was quick.
func warmSession(t *testing.T, lib library.Library, c *clientv3.Client, network *virtual.Network) library.Session {
	network.SetRoundTrip(virtual.RoundTrip{Min: time.Millisecond, Max: time.Millisecond})
	s, err := lib.Open(c, library.SessionOptions{})
	require.NoError(t, err)
	t.Cleanup(func() { s.Close() })
	new(stream).run(t, s, 1, nil)
	return s
}

// The server has a slow disk: each request takes as long, however many there are.
func TestSlowMutex_IsAboutAsQuickAsUpstream(t *testing.T) {
	testsize.Large(t)
	t.Parallel()
	for _, latency := range []time.Duration{300 * time.Millisecond, 850 * time.Millisecond, 930 * time.Millisecond} {
		measure := func(lib library.Library) *stream {
			s := new(stream)
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, c, network := remote(b)
				on := warmSession(t, lib, c, network)
				network.SetRoundTrip(virtual.RoundTrip{Min: latency, Max: latency})
				s.run(t, on, 400, nil)
			})
			return s
		}
		theirs, ours := measure(library.Upstream), measure(library.Here)
		require.Zero(t, theirs.failed)
		require.Zero(t, ours.failed, "requests of %v", latency)
		require.LessOrEqual(t, slices.Max(ours.latencies), slices.Max(theirs.latencies)+max(50*time.Millisecond, latency/16)+time.Millisecond)
	}
}

func TestSlowMutex_RelievesAnOverloadedServer(t *testing.T) {
	clientkind.NeedsSharing(t, "requests")
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		on := warmSession(t, library.Here, c, network)
		b.Server().SetCapacity(40) // of the 200 requests a second that upstream needs
		var s stream
		s.run(t, on, 1000, nil)
		b.Server().SetCapacity(0)
		require.Zero(t, s.failed)
	})
}

// After so many free locks, a session on a quick server would send short joins, which a busy lock refuses.
func TestSlowMutex_BusyLockDelaysNoFreeOne(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		require.NoError(t, concurrency.NewMutex(session(t, c), "busy").Lock(t.Context()))
		on := warmSession(t, library.Here, c, network)
		network.SetRoundTrip(virtual.RoundTrip{Min: 400 * time.Millisecond, Max: 400 * time.Millisecond})
		var s stream
		s.run(t, on, 600, func(i int) {
			if i == 500 {
				ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
				t.Cleanup(cancel)
				s.calls.Go(func() { assert.Error(t, on.NewMutex("busy").Lock(ctx)) })
			}
		})
		require.Zero(t, s.failed)
	})
}

func TestSlowMutex_LaterCallDoesNotOvertake(t *testing.T) {
	t.Parallel()
	lock := func(ctx context.Context, s *concurrency.Session, name string) error {
		return concurrency.NewMutex(s, name).Lock(ctx)
	}
	for kind, later := range map[string]func(context.Context, *concurrency.Session, string) error{
		"Lock": lock,
		"Metadata": func(ctx context.Context, s *concurrency.Session, name string) error {
			return lock(clientv3.WithRequireLeader(ctx), s, name)
		},
		"TryLock": func(ctx context.Context, s *concurrency.Session, name string) error {
			return concurrency.NewMutex(s, name).TryLock(ctx)
		},
		"MultiMutex": func(ctx context.Context, s *concurrency.Session, name string) error {
			return concurrency.NewMultiMutex(s, "other-"+name, name).Lock(ctx)
		},
		"RWMutex": func(ctx context.Context, s *concurrency.Session, name string) error {
			return concurrency.NewRWMutex(s, name).Lock(ctx)
		},
	} {
		t.Run(kind, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, c, network := remote(b)
				early, late := session(t, c), session(t, c, concurrency.WithTTL(30))
				on := warmSession(t, library.Here, c, network)
				network.SetRoundTrip(virtual.RoundTrip{Min: 850 * time.Millisecond, Max: 850 * time.Millisecond})
				var s stream
				s.run(t, on, 400, func(i int) {
					if i%20 != 0 {
						return
					}
					name := fmt.Sprint("reports/", i)
					ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
					t.Cleanup(cancel)
					s.calls.Go(func() { assert.NoError(t, lock(ctx, early, name)) })
					s.calls.Go(func() {
						time.Sleep(time.Millisecond)
						assert.Error(t, later(ctx, late, name))
					})
				})
			})
		})
	}
}

func TestSlowMutex_CallsInQuickSuccessionKeepTheirOrder(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		sessions := []*concurrency.Session{session(t, c), session(t, c), session(t, c), session(t, c)}
		on := warmSession(t, library.Here, c, network)
		network.SetRoundTrip(virtual.RoundTrip{Min: 850 * time.Millisecond, Max: 850 * time.Millisecond})
		var s stream
		s.run(t, on, 300, func(i int) {
			if i%20 != 0 {
				return
			}
			var served atomic.Int64
			for turn, asking := range sessions {
				s.calls.Go(func() {
					time.Sleep(time.Duration(turn) * 200 * time.Microsecond)
					m := concurrency.NewMutex(asking, fmt.Sprint("reports/", i))
					assert.NoError(t, m.Lock(t.Context()))
					assert.EqualValues(t, turn, served.Add(1)-1)
					assert.NoError(t, m.Unlock(t.Context()))
				})
			}
		})
	})
}
