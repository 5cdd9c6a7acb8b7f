package api_test

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
)

// Two processes use all operations, each through a client with a wrapper that programs commonly have.
func TestWrappers_AllOperations(t *testing.T) {
	t.Parallel()
	for name, wrap := range map[string]func(t *testing.T, space string) *clientv3.Client{
		"leasing": func(t *testing.T, space string) *clientv3.Client {
			return withLeasing(t, client(t), space)
		},
		"namespace": func(t *testing.T, space string) *clientv3.Client {
			c := client(t)
			c.KV, c.Watcher = namespace.NewKV(c.KV, space), namespace.NewWatcher(c.Watcher, space)
			c.Lease = namespace.NewLease(c.Lease, space)
			return c
		},
		"otelgrpc": func(t *testing.T, _ string) *clientv3.Client {
			c, _ := tracedClient(t)
			return c
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inVirtualTime(t, func(t *testing.T) {
				space := prefix(t) + "/"
				a, b := newProcess(t, wrap(t, space)), newProcess(t, wrap(t, space))
				for part, use := range map[string]func(ctx context.Context, t *testing.T, name string, a, b wrappedProgram){
					"handles": useHandles, "Locks": useLocks, "losses": useLosses, "elections": useElections,
					"barriers": useBarriers, "transactions": useTransactions,
				} {
					t.Log(part) // their order decides what a wrapper has cached
					ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
					use(ctx, t, prefix(t), a, b)
					cancel()
				}
			})
		})
	}
}

func TestWrappers_HealthyLocksLeaveNoErrorSpans(t *testing.T) {
	clientkind.NeedsSharing(t, "a stream of watches, so each cancels its own, as with upstream")
	t.Parallel()
	c, spans := tracedClient(t)
	p, name := newProcess(t, c), prefix(t)
	streams := func() (n int) {
		for _, span := range spans.Started() {
			if strings.HasSuffix(span.Name(), "/Watch") {
				n++
			}
		}
		return n
	}
	for range 3 {
		require.NoError(t, p.locks.Do(t.Context(), name, func(context.Context, *concurrency.Held) error {
			etcdtest.Eventually(t, func() bool { return streams() > 0 }, "the lock is watched")
			return nil
		}))
		require.Never(t, func() bool {
			return slices.ContainsFunc(spans.Ended(), func(s trace.ReadOnlySpan) bool { return strings.HasSuffix(s.Name(), "/Watch") })
		}, 200*time.Millisecond, 10*time.Millisecond, "the idle stream has ended")
	}
	require.Equal(t, 1, streams())
	for _, span := range spans.Ended() {
		require.NotEqual(t, codes.Error, span.Status().Code, "%s: %s", span.Name(), span.Status().Description)
	}
}

func tracedClient(t *testing.T) (*clientv3.Client, *tracetest.SpanRecorder) {
	spans := tracetest.NewSpanRecorder()
	handler := otelgrpc.NewClientHandler(otelgrpc.WithTracerProvider(trace.NewTracerProvider(trace.WithSpanProcessor(spans))))
	cfg := connectionConfig(t)
	cfg.DialOptions = append(cfg.DialOptions, concurrency.Passive(grpc.WithStatsHandler(handler))...)
	c, err := clientv3.New(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	return c, spans
}

// wrappedProgram is what a service has.
type wrappedProgram struct {
	client  *clientv3.Client
	session *concurrency.Session
	locks   *concurrency.Locks
}

func newProcess(t *testing.T, c *clientv3.Client) wrappedProgram {
	p := wrappedProgram{c, session(t, c), concurrency.NewLocks(c)}
	t.Cleanup(func() { assert.NoError(t, p.locks.Close(context.Background())) })
	return p
}

// owns reports whether the comparisons are true.
func (p wrappedProgram) owns(ctx context.Context, t *testing.T, cmps ...clientv3.Cmp) bool {
	resp, err := p.client.Txn(ctx).If(cmps...).Commit()
	return assert.NoError(t, err) && resp.Succeeded
}

// awaitLine waits until the name has n participants.
func (p wrappedProgram) awaitLine(ctx context.Context, t *testing.T, name string, n int) {
	etcdtest.Eventually(t, func() bool {
		line, err := concurrency.Inspect(ctx, p.client, name, concurrency.WithLeases())
		return err == nil && len(line.Participants) == n
	}, "%s has %d participants", name, n)
}

func useHandles(ctx context.Context, t *testing.T, name string, a, b wrappedProgram) {
	for _, k := range handleKinds {
		first, second := k.handle(a.session, name), k.handle(b.session, name)
		for range 2 { // the second time, a wrapper may have cached the keys
			require.NoError(t, first.take(ctx), k.name)
			if k.shared {
				require.NoError(t, first.giveBack(ctx), k.name)
				continue
			}
			if second.try != nil {
				require.ErrorIs(t, second.try(ctx), concurrency.ErrLocked, k.name)
			}
			waiter := etcdtest.Go(func() error { return second.during(ctx, func(context.Context) error { return nil }) })
			a.awaitLine(ctx, t, name, 2)
			require.NoError(t, first.giveBack(ctx), k.name)
			require.NoError(t, waiter.Wait(t), k.name)
		}
	}
	lockAndUnlock(concurrency.NewLocker(a.session, name))

	m := concurrency.NewMutex(a.session, name)
	require.NoError(t, m.Lock(ctx))
	owner, resumed := m.IsOwner(), concurrency.ResumeMutex(a.session, name, m.Key(), m.Rev())
	require.True(t, a.owns(ctx, t, owner))
	lines, err := concurrency.InspectPrefix(ctx, b.client, name+"/")
	require.NoError(t, err)
	require.Len(t, lines, 1)
	require.NoError(t, resumed.Unlock(ctx))
	require.False(t, a.owns(ctx, t, owner))
	a.awaitLine(ctx, t, name, 0)
}

func useLocks(ctx context.Context, t *testing.T, name string, a, b wrappedProgram) {
	nothing := func(context.Context, *concurrency.Held) error { return nil }
	for _, opt := range []concurrency.LockOption{concurrency.MaxWait(time.Minute), concurrency.Shared(), concurrency.Permits(2)} {
		held, err := a.locks.Acquire(ctx, name, opt)
		require.NoError(t, err)
		err = b.locks.Do(ctx, name, nothing, concurrency.MaxWait(0))
		require.NoError(t, held.Release(ctx)) // first, because Close would wait for it after a failure
		require.ErrorIs(t, err, concurrency.ErrLocked)
		require.NoError(t, b.locks.Do(ctx, name, nothing, opt))
	}
	var callers sync.WaitGroup
	var tokens [4]atomic.Int64
	for i := range 32 {
		p, n := []wrappedProgram{a, b}[i%2], i/8
		callers.Go(func() {
			assert.NoError(t, p.locks.Do(ctx, concurrency.Name(name, strconv.Itoa(n)), func(ctx context.Context, h *concurrency.Held) error {
				assert.Less(t, tokens[n].Swap(h.Token()), h.Token())
				assert.True(t, p.owns(ctx, t, h.IsOwner()))
				return nil
			}))
		})
	}
	callers.Wait()
	require.NoError(t, a.locks.Health())
}

func useLosses(ctx context.Context, t *testing.T, name string, a, b wrappedProgram) {
	err := a.locks.Do(ctx, name, func(work context.Context, h *concurrency.Held) error {
		_, err := b.client.Delete(ctx, h.Key())
		require.NoError(t, err)
		require.ErrorIs(t, cause(t, work), concurrency.ErrKeyDeleted)
		require.False(t, a.owns(ctx, t, h.IsOwner()))
		return nil
	})
	require.ErrorIs(t, err, concurrency.ErrLockLost)

	s := session(t, a.client)
	m := concurrency.NewMutex(s, name)
	require.NoError(t, m.Lock(ctx))
	adopted := session(t, b.client, concurrency.WithLease(s.Lease()))
	owner := m.IsOwner()
	require.NoError(t, adopted.Close())
	require.ErrorIs(t, cause(t, m.Ctx()), concurrency.ErrSessionExpired)
	require.False(t, a.owns(ctx, t, owner))
}

func useElections(ctx context.Context, t *testing.T, name string, a, b wrappedProgram) {
	first, second := concurrency.NewElection(a.session, name), concurrency.NewElection(b.session, name)
	_, err := second.Leader(ctx)
	require.Equal(t, concurrency.ErrElectionNoLeader, err)
	observed := second.Observe(ctx)
	expect := func(value string) {
		resp := <-observed
		require.NotNil(t, resp)
		require.Equal(t, value, string(resp.Kvs[0].Value))
		leader, err := concurrency.LeaderOf(ctx, b.client, name)
		require.NoError(t, err)
		require.Equal(t, value, leader.Value)
		for leader, err := range concurrency.LeadersOf(ctx, a.client, name) {
			require.NoError(t, err)
			require.Equal(t, value, leader.Value)
			break
		}
	}
	require.NoError(t, first.Campaign(ctx, "one"))
	expect("one")
	elected := etcdtest.Go(func() error { return second.Campaign(ctx, "three") })
	a.awaitLine(ctx, t, name, 2)
	require.NoError(t, first.Proclaim(ctx, "two"))
	expect("two")
	require.NoError(t, concurrency.ResumeElection(a.session, name, first.Key(), first.Rev()).Resign(ctx))
	require.NoError(t, elected.Wait(t))
	expect("three")
	require.True(t, b.owns(ctx, t, second.IsLeader()))
	require.NoError(t, second.Resign(ctx))
	require.ErrorIs(t, concurrency.RunLeader(ctx, a.client, name, "four", func(context.Context) error {
		expect("four")
		return errWork
	}), errWork)
}

func useBarriers(ctx context.Context, t *testing.T, name string, a, b wrappedProgram) {
	barrier := concurrency.NewBarrier(a.client, name)
	for _, hold := range []func(context.Context) error{
		barrier.Hold, func(ctx context.Context) error { return barrier.HoldWith(ctx, a.session) },
	} {
		require.NoError(t, hold(ctx))
		waiter := etcdtest.Go(func() error { return concurrency.NewBarrier(b.client, name).Wait(ctx) })
		etcdtest.RequireBlocked(t, waiter)
		require.NoError(t, barrier.Release(ctx))
		require.NoError(t, waiter.Wait(t))
	}
	var participants sync.WaitGroup
	for _, p := range []wrappedProgram{a, b} {
		participants.Go(func() {
			d := concurrency.NewDoubleBarrier(p.session, name+"-rounds", 2)
			for range 2 {
				assert.NoError(t, errors.Join(d.Enter(ctx), d.Leave(ctx)))
			}
		})
	}
	participants.Wait()
}

func useTransactions(ctx context.Context, t *testing.T, name string, a, b wrappedProgram) {
	transact := func(p wrappedProgram, apply func(concurrency.STM), opts ...concurrency.STMOption) error {
		_, err := concurrency.NewSTM(p.client, func(s concurrency.STM) error { apply(s); return nil },
			append(opts, concurrency.WithAbortContext(ctx))...)
		return err
	}
	const n = 8
	var all sync.WaitGroup
	for i := range n {
		p := []wrappedProgram{a, b}[i%2]
		all.Go(func() {
			assert.NoError(t, transact(p, func(s concurrency.STM) { s.Put(name, s.Get(name)+"|") }))
			assert.NoError(t, transact(p, func(s concurrency.STM) {
				if len(s.Range(name+"/", name+"0")) != i {
					s.Retry()
				}
				s.Put(name+"/"+strconv.Itoa(i), "")
			}))
		})
	}
	all.Wait()
	require.NoError(t, transact(a, func(s concurrency.STM) {
		assert.Len(t, s.Get(name), n)
		assert.Len(t, s.RangeN(name+"/", name+"0", 2), 2)
		s.DelRange(name+"/", name+"0")
		s.Del(name)
	}, concurrency.WithPrefetch(name)))
	guard := concurrency.WithGuard(clientv3.Compare(clientv3.Version(name), ">", 0))
	require.ErrorIs(t, transact(b, func(s concurrency.STM) { s.Put(name, "") }, guard), concurrency.ErrGuardFailed)
}
