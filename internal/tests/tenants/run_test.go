package tenants

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// A process has all that the tenants share.
type process struct {
	client  *clientv3.Client
	network *virtual.Network
	session *concurrency.Session
	locks   *concurrency.Locks
}

// newProcess returns a process whose client has exactly these dial options.
func newProcess(b *virtual.Bubble, name string, opts ...grpc.DialOption) *process {
	t, p := b.T(), &process{}
	p.client, p.network = b.SeenClient(context.Background(), name, opts...)
	p.session, p.locks = newSession(t, p.client), concurrency.NewLocks(p.client)
	t.Cleanup(func() { assert.NoError(t, callWithin(time.Minute, "", p.locks.Close)) }) // a test that fails may still hold locks
	return p
}

// countKV returns an interceptor that counts the requests for keys.
func countKV(requests *atomic.Int64) grpc.UnaryClientInterceptor {
	return func(
		ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		if strings.HasPrefix(method, "/etcdserverpb.KV/") {
			requests.Add(1)
		}
		return invoke(ctx, method, req, resp, cc, opts...)
	}
}

// A tenant is one user of a process.
type tenant struct {
	*process
	t     *testing.T
	name  string
	label label
	// patience is how long a scenario lets something last. It includes an audit, and it differs between the tenants, so
	// that each sees the events of the other while nothing happens to its own keys.
	patience time.Duration
	// outside is a session of another process, which has only the keys of this tenant.
	outside *concurrency.Session
	atWork  atomic.Int64 // positive while requests may have this tenant
}

// run plays a scenario in each setup.
func run(t *testing.T, scenario func(*tenant)) {
	t.Helper()
	for _, s := range setups {
		t.Run(s.name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				red, blue := s.open(b)
				play(scenario, red)
				play(scenario, blue)
				play(scenario, red, blue)
			})
		})
	}
}

func (s setup) open(b *virtual.Bubble) (red, blue *tenant) {
	t, p := b.T(), &process{}
	red, blue = s.newTenant(b, p, "red", 35*time.Second), s.newTenant(b, p, "blue", 45*time.Second)

	p.client, p.network = s.client(b, func(ctx context.Context) string {
		name := s.label.read(ctx)
		expected := name == red.name && red.atWork.Load() > 0 || name == blue.name && blue.atWork.Load() > 0
		assert.True(t, expected, "a request has the tenant %q", name)
		return name + "/"
	})
	p.session, p.locks = newSession(t, p.client), concurrency.NewLocks(p.client)
	t.Cleanup(func() { assert.NoError(t, p.locks.Close(context.Background())) })
	return red, blue
}

func (s setup) newTenant(b *virtual.Bubble, p *process, name string, patience time.Duration) *tenant {
	c, _ := b.Client(name)
	c.KV, c.Watcher = namespace.NewKV(c.KV, name+"/"), namespace.NewWatcher(c.Watcher, name+"/")
	return &tenant{process: p, t: b.T(), name: name, label: s.label, patience: patience, outside: newSession(b.T(), c)}
}

func newSession(t *testing.T, c *clientv3.Client) *concurrency.Session {
	s, err := concurrency.NewSession(c)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, s.Close()) })
	return s
}

// play runs the scenario for all the tenants at once.
func play(scenario func(*tenant), tenants ...*tenant) {
	var all sync.WaitGroup
	for _, u := range tenants {
		u.atWork.Add(1)
		all.Go(func() {
			defer u.atWork.Add(-1)
			scenario(u)
			etcdtest.WaitKeys(u.t, u.outside.Client(), "locks/", 0)
			time.Sleep(time.Second)
		})
	}
	all.Wait()
}

// A recycled is a context that a framework uses for the next request once its call has returned.
type recycled struct {
	context.Context
	t        *testing.T
	returned atomic.Bool
}

func (c *recycled) Value(key any) any {
	assert.False(c.t, c.returned.Load(), "a context is asked for a %T after its call has returned", key)
	return c.Context.Value(key)
}

// context returns a context of the tenant that stays valid.
func (u *tenant) context() context.Context { return u.label.attach(u.t.Context(), u.name) }

// call calls f with a context of the tenant that is recycled afterwards.
func (u *tenant) call(f func(context.Context) error) error {
	ctx := &recycled{Context: u.label.attach(context.Background(), u.name), t: u.t}
	defer ctx.returned.Store(true)
	return f(ctx)
}

func (u *tenant) must(f func(context.Context) error) {
	u.t.Helper()
	require.NoError(u.t, u.call(f))
}

// within is [tenant.call] with a timeout.
func (u *tenant) within(timeout time.Duration, f func(context.Context) error) error {
	return u.call(func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return f(ctx)
	})
}

// waitsFor checks that a call lasts until the event, and succeeds right after it.
func (u *tenant) waitsFor(call, event func(context.Context) error) {
	u.t.Helper()
	waiting := etcdtest.Go(func() error { return u.call(call) })
	u.endsAt(waiting.Done(), event)
	require.NoError(u.t, waiting.Err())
}

// endsAt checks that done stays open until the event, and is closed right after it.
func (u *tenant) endsAt(done <-chan struct{}, event func(context.Context) error) {
	u.t.Helper()
	select {
	case <-done:
		require.FailNow(u.t, "it has ended early", u.name)
	case <-time.After(u.patience):
	}

	require.NoError(u.t, event(u.t.Context()))
	select {
	case <-done:
	case <-time.After(time.Second):
		require.FailNow(u.t, "it has not noticed the event", u.name)
	}
}

// each calls f n times at once.
func (u *tenant) each(n int, f func(ctx context.Context, i int) error) {
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() { assert.NoError(u.t, u.call(func(ctx context.Context) error { return f(ctx, i) })) })
	}
	all.Wait()
}

func (u *tenant) deleteAll(ctx context.Context) error {
	_, err := u.outside.Client().Delete(ctx, "locks/", clientv3.WithPrefix())
	return err
}
