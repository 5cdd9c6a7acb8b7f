package tenants

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"maps"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// A publicCall prepares one call for a name, and returns it. The result refers to the call's handle, as a program would.
type publicCall func(t *testing.T, p *process, name string) func(context.Context) error

func noWork(context.Context) error { return nil }

func lockCalls() map[string]publicCall {
	calls := map[string]publicCall{}
	for kind, open := range kinds {
		calls[kind+"/acquire"] = func(t *testing.T, p *process, name string) func(context.Context) error {
			l := open(p, name)
			return l.holdAfter(t, l.acquire)
		}
		calls[kind+"/do"] = func(_ *testing.T, p *process, name string) func(context.Context) error {
			l := open(p, name)
			return func(ctx context.Context) error { return l.do(ctx, noWork) }
		}
		calls[kind+"/release"] = func(t *testing.T, p *process, name string) func(context.Context) error {
			l := open(p, name)
			require.NoError(t, l.acquire(as("red")))
			return l.release
		}
		if kind != "Election" {
			calls[kind+"/try"] = func(t *testing.T, p *process, name string) func(context.Context) error {
				l := open(p, name)
				return l.holdAfter(t, l.try)
			}
		}
	}
	return calls
}

// holdAfter returns a call that acquires the lock, and then holds and watches it until the test ends.
func (l lock) holdAfter(t *testing.T, acquire func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		if err := acquire(ctx); err != nil {
			return err
		}
		t.Cleanup(func() { assert.NoError(t, l.release(as("red"))) })
		return l.ctx().Err()
	}
}

// stateless is a call that needs no preparation.
func stateless(call func(ctx context.Context, p *process, name string) error) publicCall {
	return func(_ *testing.T, p *process, name string) func(context.Context) error {
		return func(ctx context.Context) error { return call(ctx, p, name) }
	}
}

// ofLeader is a call of an election that leads.
func ofLeader(call func(ctx context.Context, e *concurrency.Election) error) publicCall {
	return func(t *testing.T, p *process, name string) func(context.Context) error {
		e := concurrency.NewElection(p.session, name)
		require.NoError(t, e.Campaign(as("red"), "value"))
		return func(ctx context.Context) error { return call(ctx, e) }
	}
}

func errorOf[T any](_ T, err error) error { return err }

// follow returns nil if the iteration lasts until the deadline of its context.
func follow(leaders iter.Seq2[concurrency.Leader, error]) error {
	for _, err := range leaders {
		if err != nil && !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
	}
	return nil
}

var otherCalls = map[string]publicCall{
	"Proclaim": ofLeader(func(ctx context.Context, e *concurrency.Election) error { return e.Proclaim(ctx, "next") }),
	"Leader":   ofLeader(func(ctx context.Context, e *concurrency.Election) error { return errorOf(e.Leader(ctx)) }),
	"Leaders":  ofLeader(func(ctx context.Context, e *concurrency.Election) error { return follow(e.Leaders(ctx)) }),
	"Observe": ofLeader(func(ctx context.Context, e *concurrency.Election) error {
		for range e.Observe(ctx) {
		}
		return nil
	}),
	"LeaderOf": func(t *testing.T, p *process, name string) func(context.Context) error {
		require.NoError(t, concurrency.NewElection(p.session, name).Campaign(as("red"), "value"))
		return func(ctx context.Context) error { return errorOf(concurrency.LeaderOf(ctx, p.client, name)) }
	},
	"LeadersOf": stateless(func(ctx context.Context, p *process, name string) error {
		return follow(concurrency.LeadersOf(ctx, p.client, name))
	}),
	"RunLeader": stateless(func(ctx context.Context, p *process, name string) error {
		return concurrency.RunLeader(ctx, p.client, name, "value", noWork, concurrency.WithLeaders(func(concurrency.Leader) {}))
	}),
	"Inspect": stateless(func(ctx context.Context, p *process, name string) error {
		return errorOf(concurrency.Inspect(ctx, p.client, name))
	}),
	"InspectPrefix": stateless(func(ctx context.Context, p *process, name string) error {
		return errorOf(concurrency.InspectPrefix(ctx, p.client, name))
	}),
	"NewSTM": stateless(func(ctx context.Context, p *process, name string) error {
		return errorOf(concurrency.NewSTM(p.client, func(stm concurrency.STM) error {
			if stm.Get(name) != "" {
				stm.Retry()
			}
			stm.Put(name, "done")
			return nil
		}, concurrency.WithAbortContext(ctx)))
	}),
	"Barrier/Hold": stateless(func(ctx context.Context, p *process, name string) error {
		return concurrency.NewBarrier(p.client, name).Hold(ctx)
	}),
	"Barrier/HoldWith": stateless(func(ctx context.Context, p *process, name string) error {
		return concurrency.NewBarrier(p.client, name).HoldWith(ctx, p.session)
	}),
	"Barrier/Release": stateless(func(ctx context.Context, p *process, name string) error {
		return concurrency.NewBarrier(p.client, name).Release(ctx)
	}),
	"Barrier/Wait": stateless(func(ctx context.Context, p *process, name string) error {
		return concurrency.NewBarrier(p.client, name).Wait(ctx)
	}),
	"DoubleBarrier/Enter": func(_ *testing.T, p *process, name string) func(context.Context) error {
		return concurrency.NewDoubleBarrier(p.session, name+"+", 1).Enter
	},
	"DoubleBarrier/Leave": func(t *testing.T, p *process, name string) func(context.Context) error {
		barrier := concurrency.NewDoubleBarrier(p.session, name+"+", 1)
		require.NoError(t, barrier.Enter(as("red")))
		return barrier.Leave
	},
	"Locks/Session": stateless(func(ctx context.Context, p *process, _ string) error { return errorOf(p.locks.Session(ctx)) }),
	"Locks/Close": func(t *testing.T, p *process, _ string) func(context.Context) error {
		require.NoError(t, errorOf(p.locks.Session(as("red"))))
		return p.locks.Close
	},
	"CloseContext": stateless(func(ctx context.Context, p *process, _ string) error { return p.session.CloseContext(ctx) }),
}

// A condition is what the calls meet, each of which has 2 s.
type condition struct {
	busy   time.Duration // for which another process has the name
	outage bool          // requests for keys get no response, even after the calls have returned
}

func TestReturnedCallKeepsNoContext(t *testing.T) {
	conditions := map[string]condition{"free": {}, "wait": {busy: time.Second}, "timeout": {busy: time.Hour}, "outage": {outage: true}}
	for _, kind := range clientKinds {
		for name, c := range conditions {
			t.Run(kind.name+"/"+name, func(t *testing.T) {
				virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) { c.checkContexts(b, kind) })
			})
		}
	}
}

type clientKind struct {
	name    string
	passive bool // its interceptor
	label   label
	trace   *concurrency.Trace
}

var clientKinds = []clientKind{
	{name: "plain", passive: true, label: inValue},
	{name: "metadata", passive: true, label: inMetadata("tenant")},
	{name: "intercepted", label: inValue},
	{name: "traced", label: inValue, trace: concurrency.LogTrace(slog.New(slog.DiscardHandler))},
}

// A body stands for the request that a context refers to, and that no interceptor looks at.
type body [1 << 10]byte

type bodyKey struct{}

// checkContexts makes each call in a process of its own, so that each is the first to open whatever calls may share.
func (c condition) checkContexts(b *virtual.Bubble, kind clientKind) {
	t := b.T()
	var down atomic.Bool
	defer down.Store(false)
	options := []grpc.DialOption{grpc.WithChainUnaryInterceptor(swallowWhile(&down))}
	if kind.passive {
		options = concurrency.Passive(options...)
	}

	calls := lockCalls()
	maps.Copy(calls, otherCalls)
	prepared := map[string]func(context.Context) error{}
	for name, prepare := range calls {
		client, _ := b.SeenClient(context.Background(), name, options...)
		session, err := concurrency.NewSession(client, concurrency.WithTrace(kind.trace))
		require.NoError(t, err)
		p := &process{client: client, session: session, locks: concurrency.NewLocks(client, concurrency.WithTrace(kind.trace))}
		prepared[name] = prepare(t, p, concurrency.Name("locks", name, "job"))
		c.occupy(b, concurrency.Name("locks", name, "job"))
	}
	down.Store(c.outage)

	var all sync.WaitGroup
	var forHooks sync.Map // calls whose lock is held, and whose context the hook Lost would get
	bodies := map[string]weak.Pointer[body]{}
	for name, call := range prepared {
		request := new(body)
		bodies[name] = weak.Make(request)
		all.Go(func() {
			ctx := kind.label.attach(context.WithValue(context.Background(), bodyKey{}, request), "red")
			ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
			defer cancel()
			err := call(ctx)
			if c == (condition{}) {
				assert.NoError(t, err, name)
			}
			if holds := strings.HasSuffix(name, "/acquire") || strings.HasSuffix(name, "/try"); holds && err == nil && kind.trace != nil {
				forHooks.Store(name, true)
			}
		})
	}
	all.Wait()

	time.Sleep(45 * time.Second) // the runtime keeps a stopped timer until it is due; idle streams stay open for a minute
	runtime.GC()
	for name, request := range bodies {
		_, needed := forHooks.Load(name)
		assert.Equal(t, needed, request.Value() != nil, "whether %s has kept its context", name)
	}
	runtime.KeepAlive(prepared)
}

// occupy blocks the locks, the barrier and the transaction with the name.
func (c condition) occupy(b *virtual.Bubble, name string) {
	if c.busy == 0 {
		return
	}

	t := b.T()
	outside, _ := b.Client("outside " + name)
	require.NoError(t, errorOf(outside.Txn(t.Context()).Then(clientv3.OpPut(name, "busy"), clientv3.OpPut(name+"/holder", "")).Commit()))
	timer := time.AfterFunc(c.busy, func() {
		assert.NoError(t, errorOf(outside.Txn(t.Context()).Then(clientv3.OpDelete(name), clientv3.OpDelete(name+"/holder")).Commit()))
	})
	t.Cleanup(func() { timer.Stop() })
}

// swallowWhile returns an interceptor that looks the tenant up, and loses the requests for keys while down is set.
func swallowWhile(down *atomic.Bool) grpc.UnaryClientInterceptor {
	return func(
		ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		inValue.read(ctx)
		if down.Load() && strings.HasPrefix(method, "/etcdserverpb.KV/") {
			<-ctx.Done()
			return status.FromContextError(ctx.Err()).Err()
		}
		return invoke(ctx, method, req, resp, cc, opts...)
	}
}
