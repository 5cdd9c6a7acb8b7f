package concurrency_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// grantedTTL is the TTL in seconds with which the lease was granted.
func grantedTTL(tb testing.TB, s *concurrency.Session) int64 {
	tb.Helper()
	resp, err := s.Client().TimeToLive(context.Background(), s.Lease())
	require.NoError(tb, err)
	return resp.GrantedTTL
}

func TestSession(t *testing.T) {
	t.Parallel()
	ctx := t.Context()

	t.Run("a lease that is kept alive", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		f := counted(t, c)
		s := session(t, c, concurrency.WithTTL(5))
		etcdtest.Eventually(t, func() bool { return f.Count(fault.KeepAliveOnce) > 4 }, "five renewals")
		require.NoError(t, s.Ctx().Err())
		require.True(t, lives(t, c, s.Lease()))
	})
	t.Run("locks are bound to it", func(t *testing.T) {
		t.Parallel()
		c, name := client(t), prefix(t)
		s := session(t, c)
		require.NoError(t, concurrency.NewMutex(s, name).Lock(ctx))
		kvs := etcdtest.WaitKeys(t, c, name, 1)
		require.Equal(t, int64(s.Lease()), kvs[0].Lease)
		revoke(t, c, s)
		etcdtest.WaitKeys(t, c, name, 0)
	})
	t.Run("copies are one session", func(t *testing.T) {
		t.Parallel()
		c, name := client(t), prefix(t)
		s := session(t, c)
		twin := *s
		require.NoError(t, concurrency.NewMutex(s, name).Lock(ctx))
		require.NoError(t, concurrency.NewMutex(&twin, name).TryLock(ctx))
		etcdtest.WaitKeys(t, c, name, 1)
		require.NoError(t, twin.Close())
		requireClosed(t, s.Done(), "the original has ended")
		require.NoError(t, s.Close())
	})
	t.Run("the zero Session is a placeholder", func(t *testing.T) {
		t.Parallel()
		var s concurrency.Session
		require.Nil(t, s.Client())
		require.Nil(t, s.Ctx())
		require.Nil(t, s.Done())
		require.Zero(t, s.Lease())
		require.Zero(t, s.TTL())
		require.Zero(t, s.Deadline())
		s.Orphan()
		require.NoError(t, s.Close())
	})
	t.Run("methods may be called from any goroutine", func(t *testing.T) {
		t.Parallel()
		s := session(t, client(t))
		var wg sync.WaitGroup
		for range 8 {
			wg.Go(func() {
				assert.NotNil(t, s.Client())
				assert.NotZero(t, s.Lease())
				s.Orphan()
				<-s.Done()
				assert.Error(t, s.Ctx().Err())
				assert.NoError(t, s.Close())
			})
		}
		wg.Wait()
	})
}

func TestWithTTL(t *testing.T) {
	t.Parallel()
	t.Run("the time to live in seconds", func(t *testing.T) {
		t.Parallel()
		s := session(t, client(t), concurrency.WithTTL(7))
		require.EqualValues(t, 7, grantedTTL(t, s))
	})
	t.Run("zero or less asks for the default of 60 seconds", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		for _, opts := range [][]concurrency.SessionOption{
			nil,
			{concurrency.WithTTL(0)},
			{concurrency.WithTTL(-1)},
			{concurrency.WithTTL(5), concurrency.WithTTL(math.MinInt)},
		} {
			require.EqualValues(t, 60, grantedTTL(t, session(t, c, opts...)))
		}
	})
	t.Run("the server may grant more", func(t *testing.T) {
		t.Parallel()
		if !server(t).Embedded() { // only those can be configured
			return
		}
		c := etcdtest.New(t, etcdtest.Config(func(_ int, cfg *embed.Config) {
			cfg.TickMs, cfg.ElectionMs = 100, 2000
		}))
		s := session(t, c.Client(t), concurrency.WithTTL(2))
		require.EqualValues(t, 3, grantedTTL(t, s))
	})
	t.Run("the longest there is", func(t *testing.T) {
		t.Parallel()
		longest := int64(9_000_000_000) // of etcd's, which is more than an int of 32 bits holds
		ttl := int(min(longest, math.MaxInt))
		s := session(t, client(t), concurrency.WithTTL(ttl))
		require.EqualValues(t, ttl, grantedTTL(t, s))
		require.NoError(t, concurrency.NewMutex(s, prefix(t)).Lock(t.Context()))
		require.NoError(t, s.Ctx().Err())
	})
	t.Run("more than a lease can have", func(t *testing.T) {
		t.Parallel()
		s, err := concurrency.NewSession(client(t), concurrency.WithTTL(math.MaxInt))
		require.Equal(t, rpctypes.ErrLeaseTTLTooLarge, err)
		require.Nil(t, s)
	})
}

func TestWithLease(t *testing.T) {
	t.Parallel()
	t.Run("keeps an existing lease alive", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		id := granted(t, c, 60)
		f := counted(t, c)
		s := session(t, c, concurrency.WithLease(id))
		require.Equal(t, id, s.Lease())
		require.Zero(t, f.Count(fault.Grant))
		etcdtest.Eventually(t, func() bool { return f.Count(fault.KeepAliveOnce) == 1 }, "renewed at once")
		require.NoError(t, s.Close())
		require.False(t, lives(t, c, id))
	})
	t.Run("of which less than a second is left", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		id := granted(t, c, 3)
		etcdtest.Eventually(t, func() bool {
			resp, err := c.TimeToLive(t.Context(), id)
			return err == nil && resp.TTL == 0
		}, "the last second")
		f := counted(t, c)
		s := session(t, c, concurrency.WithLease(id))
		require.NotZero(t, f.Count(fault.KeepAliveOnce), "nobody knows how much is left")
		require.NoError(t, s.Ctx().Err())
		require.Greater(t, time.Until(s.Deadline()), time.Second)
	})
	t.Run("its TTL is the one with which it was granted", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		id := granted(t, c, 9)
		s := session(t, c, concurrency.WithLease(id), concurrency.WithTTL(33))
		require.EqualValues(t, 9, grantedTTL(t, s))
	})
	t.Run("its last second, and a renewal that fails at first", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		id := granted(t, c, 1)
		f := counted(t, c)
		f.Refuse(fault.KeepAliveOnce, 1, codes.Unavailable, "away")
		s := session(t, c, concurrency.WithLease(id))
		require.NoError(t, s.Ctx().Err())
	})
	t.Run("NoLease is none", func(t *testing.T) {
		t.Parallel()
		require.NotZero(t, session(t, client(t), concurrency.WithLease(clientv3.NoLease)).Lease())
	})
}

// A renewal a third of the TTL later would be too late for it.
func TestWithLeaseThatIsNearlyOver(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		id := granted(t, c, 30)
		b.Sleep(24 * time.Second)
		survives(t, session(t, c, concurrency.WithLease(id)), 3)
	})
}

func TestWithContext(t *testing.T) {
	t.Parallel()
	t.Run("when ctx ends NewSession gives up", func(t *testing.T) {
		t.Parallel()
		_, c := stalled(t)
		ctx, cancel := context.WithCancel(t.Context())
		call := etcdtest.Go(func() error {
			_, err := concurrency.NewSession(c, concurrency.WithContext(ctx))
			return err
		})
		cancel()
		require.Equal(t, context.Canceled, call.Wait(t))
	})
	t.Run("an open session ends as if it had been orphaned, and Close abandons the lease", func(t *testing.T) {
		t.Parallel()
		c, cause := client(t), errors.New("the cause")
		ctx, cancel := context.WithCancelCause(t.Context())
		s := session(t, c, concurrency.WithContext(ctx))
		revokedAtEnd(t, c, s.Lease())
		cancel(cause)
		requireClosed(t, s.Done(), "the session")
		require.Equal(t, cause, context.Cause(s.Ctx()))
		require.NoError(t, concurrency.NewMutex(s, prefix(t)).Lock(t.Context()), "as an orphan")
		require.Equal(t, context.Canceled, s.Close())
		require.True(t, lives(t, c, s.Lease()))
	})
	t.Run("an ended context", func(t *testing.T) {
		t.Parallel()
		s, err := concurrency.NewSession(client(t), concurrency.WithContext(cancelled()))
		require.Equal(t, context.Canceled, err)
		require.Nil(t, s)
	})
	t.Run("its own deadline", func(t *testing.T) {
		t.Parallel()
		_, c := stalled(t)
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		_, err := concurrency.NewSession(c, concurrency.WithContext(ctx))
		require.Equal(t, context.DeadlineExceeded, err)
	})
	t.Run("nil panics", func(t *testing.T) {
		t.Parallel()
		require.PanicsWithValue(t, "concurrency: WithContext: nil context", func() {
			//lint:ignore SA1012 the caller's bug is what is tested
			concurrency.WithContext(nil)
		})
	})
}

func TestNewSessionNamesTheServersThatDoNotAnswer(t *testing.T) {
	t.Parallel()
	silent, err := net.Listen("tcp", "127.0.0.1:0") // accepts, and never answers
	require.NoError(t, err)
	defer silent.Close()
	closed, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, closed.Close()) // refuses
	for _, endpoint := range []string{silent.Addr().String(), closed.Addr().String()} {
		_, err = concurrency.NewSession(etcdtest.Dial(t, endpoint), concurrency.WithTTL(1))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "no server of ["+endpoint+"]")
		require.ErrorContains(t, err, "granted a lease within 1s")
	}
}

func TestSessionTTL(t *testing.T) {
	t.Parallel()
	c := client(t)
	require.Equal(t, 7*time.Second, session(t, c, concurrency.WithTTL(7)).TTL())
	s := session(t, c, concurrency.WithLease(granted(t, c, 9)), concurrency.WithTTL(33))
	require.Equal(t, 9*time.Second, s.TTL())
}

func TestTTLIsWhatTheServerGranted(t *testing.T) {
	t.Parallel()
	if !server(t).Embedded() { // only those can be configured
		return
	}
	c := etcdtest.New(t, etcdtest.Config(func(_ int, cfg *embed.Config) {
		cfg.TickMs, cfg.ElectionMs = 100, 1500
	})).Client(t)
	before := time.Now()
	s := session(t, c, concurrency.WithTTL(1))
	require.Equal(t, 3*time.Second, s.TTL())
	require.Equal(t, int64(3), grantedTTL(t, s))
	require.WithinRange(t, s.Deadline(), before.Add(3*time.Second), time.Now().Add(3*time.Second))
	require.NoError(t, s.Close())

	var none concurrency.Session
	require.Zero(t, none.TTL())
	require.Zero(t, none.Deadline())
}

// A zero handle is a bug of the caller's, whatever is asked of it.
func TestZeroHandles(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	var m concurrency.Mutex
	var e concurrency.Election
	work := func(context.Context) error { return nil }
	for what, call := range map[string]func(){
		"Lock":     func() { _ = m.Lock(ctx) },
		"TryLock":  func() { _ = m.TryLock(ctx) },
		"Do":       func() { _ = m.Do(ctx, work) },
		"Ctx":      func() { m.Ctx() },
		"Campaign": func() { _ = e.Campaign(ctx, "") },
		"Lead":     func() { _ = e.Lead(ctx, "", work) },
		"Leader":   func() { _, _ = e.Leader(ctx) },
		"Leaders":  func() { e.Leaders(ctx) },
		"Observe":  func() { e.Observe(ctx) },
		"Session":  func() { e.Session() },
	} {
		require.PanicsWithValue(t, "concurrency: a lock or an election that its constructor did not return", call, what)
	}
	// As upstream's do.
	require.Equal(t, concurrency.ErrLockReleased, m.Unlock(ctx))
	require.Equal(t, clientv3.Compare(clientv3.CreateRevision(""), "=", 0), m.IsOwner())
	require.Empty(t, m.Key())
	require.Nil(t, m.Header())
	require.Equal(t, concurrency.ErrElectionNotLeader, e.Proclaim(ctx, ""))
	require.NoError(t, e.Resign(ctx))
	require.Empty(t, e.Key())
	require.Zero(t, e.Rev())
	require.Nil(t, e.Header())
}

// A handle may be made of a placeholder that is filled in later.
func TestPlaceholderFilledIn(t *testing.T) {
	t.Parallel()
	l := newLockTest(t)
	var placeholder concurrency.Session
	m := concurrency.NewMutex(&placeholder, l.name)
	placeholder = *l.session
	require.NoError(t, m.Lock(t.Context()))
	require.NoError(t, l.mutex.Lock(t.Context()))
	require.Equal(t, l.mutex.Key(), m.Key())
	require.EqualValues(t, l.session.Lease(), etcdtest.WaitKeys(t, l.outside, l.name+"/", 1)[0].Lease)
}

func TestNewSessionIsOneCall(t *testing.T) {
	t.Parallel()
	c := client(t)
	f := counted(t, c)
	session(t, c)
	require.Equal(t, "Grant 1", f.String())
}

func TestNewSessionBlocksAtMostForTheTTL(t *testing.T) {
	t.Parallel()
	p, c := stalled(t)
	err := within(t, 3*time.Second, func() error {
		_, err := concurrency.NewSession(c, concurrency.WithTTL(1))
		return err
	})
	require.ErrorIs(t, err, context.DeadlineExceeded)
	for _, fact := range []string{"concurrency: NewSession: ", p.Endpoint(), "granted a lease within 1s"} {
		require.ErrorContains(t, err, fact)
	}
}

func TestNewSessionWhereNothingListens(t *testing.T) {
	t.Parallel()
	c := etcdtest.Dial(t, "http://127.0.0.1:1")
	err := within(t, 3*time.Second, func() error {
		s, err := concurrency.NewSession(c, concurrency.WithTTL(1))
		assert.Nil(t, s)
		return err
	})
	require.ErrorIs(t, err, context.DeadlineExceeded)
	require.ErrorContains(t, err, "[http://127.0.0.1:1] (connection TRANSIENT_FAILURE)")
}

func TestNewSessionOnAClosedClient(t *testing.T) {
	t.Parallel()
	c := client(t)
	c.Close()
	for _, opt := range []concurrency.SessionOption{
		concurrency.WithTTL(0), concurrency.WithContext(t.Context()),
	} {
		err := within(t, time.Second, func() error {
			_, err := concurrency.NewSession(c, opt)
			return err
		})
		require.Equal(t, context.Canceled, err)
	}
}

func TestNewSessionOnAClientThatIsClosedMeanwhile(t *testing.T) {
	t.Parallel()
	_, c := stalled(t)
	f := counted(t, c)
	sent := f.Hold(fault.Grant, 1)
	call := etcdtest.Go(func() error {
		_, err := concurrency.NewSession(c, concurrency.WithContext(t.Context()))
		return err
	})
	requireClosed(t, sent.Reached(), "asked for a lease")
	sent.Open()
	c.Close()
	require.Equal(t, context.Canceled, within(t, 5*time.Second, func() error { return call.Wait(t) }))
}

func TestNewSessionOnALeaseThatDoesNotExist(t *testing.T) {
	t.Parallel()
	s, err := concurrency.NewSession(client(t), concurrency.WithLease(404))
	require.Equal(t, rpctypes.ErrLeaseNotFound, err)
	require.Nil(t, s)
}

func TestNewSessionOnALeaseThatCannotExistHasEnded(t *testing.T) {
	t.Parallel()
	ctx, c, name := t.Context(), client(t), prefix(t)
	f := counted(t, c)
	s := session(t, c, concurrency.WithLease(-1))
	require.EqualValues(t, -1, s.Lease())
	requireClosed(t, s.Done(), "the session")
	require.ErrorIs(t, context.Cause(s.Ctx()), concurrency.ErrSessionExpired)
	s.Orphan()
	require.NoError(t, s.Close())
	require.Equal(t, "no calls", f.String())
	require.Equal(t, rpctypes.ErrLeaseNotFound, concurrency.NewMutex(s, name).Lock(ctx))
	require.Equal(t, rpctypes.ErrLeaseNotFound, concurrency.NewElection(s, name).Campaign(ctx, "a"))

	e := concurrency.NewElection(s, name)
	_, err := e.Leader(ctx)
	require.Equal(t, concurrency.ErrElectionNoLeader, err)
	observed := e.Observe(ctx)
	leader := concurrency.NewElection(session(t, client(t)), name)
	require.NoError(t, leader.Campaign(ctx, "a"))
	require.Equal(t, "a", string((<-observed).Kvs[0].Value))
	resp, err := e.Leader(ctx)
	require.NoError(t, err)
	require.Equal(t, leader.Key(), string(resp.Kvs[0].Key))
	require.NoError(t, leader.Proclaim(ctx, "b"))
	require.Equal(t, "b", string((<-observed).Kvs[0].Value))
}

func TestNewSessionPanicsIfAnOptionIsNil(t *testing.T) {
	t.Parallel()
	c := client(t)
	require.PanicsWithValue(t, "concurrency: NewSession: nil option", func() {
		concurrency.NewSession(c, concurrency.WithTTL(5), nil)
	})
}

func TestNewSessionPanicsIfTheClientIsNil(t *testing.T) {
	t.Parallel()
	require.PanicsWithValue(t, "concurrency: NewSession: nil client", func() {
		concurrency.NewSession(nil)
	})
}

// What counts all leases has a server of its own.
func TestNewSessionThatFailsLeavesNoLease(t *testing.T) {
	t.Parallel()
	own := etcdtest.New(t)
	c := own.Client(t)

	t.Run("revokes a lease that it was granted", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		f := fault.Wrap(c)
		defer f.Unwrap()
		f.After(fault.Grant, 1, func(error) {
			etcdtest.WaitLeases(t, c, 1)
			cancel()
		})
		_, err := concurrency.NewSession(c, concurrency.WithContext(ctx))
		require.Equal(t, context.Canceled, err)
		require.Equal(t, 1, f.Count(fault.Revoke))
		etcdtest.WaitLeases(t, c, 0)
	})
	t.Run("without an answer it expires by itself", func(t *testing.T) {
		f := fault.Wrap(c)
		defer f.Unwrap()
		f.LoseAnswer(fault.Grant, 1, nil)
		_, err := concurrency.NewSession(c, concurrency.WithTTL(1))
		require.Equal(t, fault.ErrLostAnswer, err)
		etcdtest.WaitLeases(t, c, 0)
	})
	t.Run("and for a refused one none is left", func(t *testing.T) {
		_, err := concurrency.NewSession(c, concurrency.WithTTL(math.MaxInt))
		require.Error(t, err)
		etcdtest.WaitLeases(t, c, 0)
	})
}

// A client may be wrapped: all calls go through its interfaces.
func TestWrappedClients(t *testing.T) {
	t.Parallel()
	work := func(t *testing.T, c, outside *clientv3.Client, name, key string) {
		ctx := t.Context()
		f := counted(t, c)
		s, rival := session(t, c, concurrency.WithTTL(3)), session(t, c)
		m, behind := concurrency.NewMutex(s, name), concurrency.NewMutex(rival, name)
		require.NoError(t, m.Lock(ctx))
		require.Equal(t, concurrency.ErrLocked, behind.TryLock(ctx))
		etcdtest.WaitKeys(t, outside, key, 1)
		call := etcdtest.Go(func() error { return behind.Lock(ctx) })
		etcdtest.WaitKeys(t, outside, key, 2)
		etcdtest.Eventually(t, func() bool { return f.Count(fault.KeepAliveOnce) > 1 }, "renewed")
		require.NoError(t, m.Unlock(ctx))
		require.NoError(t, call.Wait(t))
		require.NoError(t, s.Close())
		s.Orphan()
		require.NoError(t, rival.Close())
		etcdtest.WaitKeys(t, outside, key, 0)
	}
	t.Run("in a namespace", func(t *testing.T) {
		t.Parallel()
		c, name := client(t), prefix(t)
		c.KV = namespace.NewKV(c.KV, "space/")
		c.Lease = namespace.NewLease(c.Lease, "space/")
		c.Watcher = namespace.NewWatcher(c.Watcher, "space/")
		work(t, c, client(t), name, "space/"+name+"/")
	})
	t.Run("the server's own", func(t *testing.T) {
		t.Parallel()
		if !server(t).Embedded() { // only those can be spoken to without a connection
			return
		}
		name := prefix(t)
		work(t, server(t).InProcess(t), client(t), name, name+"/")
	})
}

// One of two members answers nothing on an open connection.
func TestNewSessionBesideASilentMember(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, n := remote(b)
		for range 20 {
			n.Silence(time.Minute)
			s, err := concurrency.NewSession(c, concurrency.WithTTL(3))
			require.NoError(t, err)
			require.NoError(t, s.Close())
			// The member may carry out the grant when it answers again. That lease expires.
			b.Sleep(2 * time.Minute)
			leases, err := c.Leases(context.Background())
			require.NoError(t, err)
			require.Empty(t, leases.Leases)
		}
	})
}

func TestNewSession_LeasesOfLostResponsesExpire(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, n := remote(b)
		n.Set("answer-cut", 0.5)
		open := sessions(t, c, 30, concurrency.WithTTL(30))
		n.Calm()
		leases := func() int {
			resp, err := c.Leases(context.Background())
			require.NoError(t, err)
			return len(resp.Leases)
		}
		require.Greater(t, leases(), len(open))
		b.Sleep(35 * time.Second)
		require.Equal(t, len(open), leases())
	})
}

// The patience of calls does not grow with the TTL.
func TestALongTTLBesideASilentMember(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, n := remote(b)
		s := session(t, c, concurrency.WithTTL(600))
		n.Silence(10 * time.Minute)
		for range 4 { // half of them meet the silent member
			began := time.Now()
			m := concurrency.NewMutex(s, "lock")
			require.NoError(t, m.Lock(context.Background()))
			require.NoError(t, m.Unlock(context.Background()))
			require.Less(t, time.Since(began), time.Minute)
		}
		b.Sleep(10 * time.Minute)
		require.NoError(t, s.Close())
	})
}

// slowDialer is a client whose gRPC dials a lost connection again after an hour, through a proxy that has
// just cut it off.
func slowDialer(t *testing.T, connected func(*clientv3.Client)) (*fault.Proxy, *clientv3.Client) {
	p, err := fault.NewProxy(server(t).Endpoint(0))
	require.NoError(t, err)
	t.Cleanup(p.Close)
	config := etcdtest.ClientConfig(p.Endpoint())
	config.DialOptions = []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
		Backoff: backoff.Config{BaseDelay: time.Hour, Multiplier: 1, MaxDelay: time.Hour}, MinConnectTimeout: time.Second,
	})}
	c, err := clientv3.New(config)
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	connected(c)
	p.Sever()
	etcdtest.Eventually(t, func() bool {
		return c.ActiveConnection().GetState() == connectivity.TransientFailure
	}, "the connection is lost")
	return p, c
}

func TestSessionsAfterAnOutage(t *testing.T) {
	t.Parallel()
	t.Run("a session that lives is renewed", func(t *testing.T) {
		t.Parallel()
		var s *concurrency.Session
		p, _ := slowDialer(t, func(c *clientv3.Client) { s = session(t, c, concurrency.WithTTL(10)) })
		deadline := s.Deadline()
		p.Accept()
		etcdtest.Eventually(t, func() bool { return s.Deadline().After(deadline) }, "a renewal")
		require.NoError(t, s.Ctx().Err())
	})
	t.Run("a new session is opened at once", func(t *testing.T) {
		t.Parallel()
		p, c := slowDialer(t, func(c *clientv3.Client) { require.NoError(t, session(t, c).Close()) })
		p.Accept()
		require.NoError(t, within(t, 5*time.Second, func() error {
			s, err := concurrency.NewSession(c)
			if err != nil {
				return err
			}
			return s.Close()
		}))
	})
}

func TestCloseContext(t *testing.T) {
	t.Parallel()
	t.Run("revokes the lease", func(t *testing.T) {
		t.Parallel()
		s := session(t, client(t))
		require.NoError(t, s.CloseContext(t.Context()))
		require.False(t, lives(t, client(t), s.Lease()))
		require.NoError(t, s.CloseContext(t.Context()))
	})
	t.Run("gives up with its context", func(t *testing.T) {
		t.Parallel()
		p, c := proxied(t, server(t))
		s, err := concurrency.NewSession(c, concurrency.WithTTL(60))
		require.NoError(t, err)
		revokedAtEnd(t, client(t), s.Lease())
		p.Stall()
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		require.Equal(t, context.DeadlineExceeded, within(t, 10*time.Second, func() error { return s.CloseContext(ctx) }))
		require.Equal(t, context.Canceled, context.Cause(s.Ctx()))
		p.Resume()
	})
}

func TestHealth(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, n := remote(b)
		s := session(t, c, concurrency.WithTTL(12))
		for range 30 {
			require.NoError(t, s.Health())
			b.Sleep(time.Second)
		}
		n.Stall(9 * time.Second)
		etcdtest.Eventually(t, func() bool { return s.Health() != nil }, "less than a third of the life is left")
		require.ErrorIs(t, s.Health(), concurrency.ErrNoAnswer)
		require.NoError(t, s.Ctx().Err())
		b.Sleep(5 * time.Second)
		require.NoError(t, s.Health(), "it has recovered")
		require.NoError(t, s.Close())
		require.Equal(t, context.Canceled, s.Health())
		require.Error(t, new(concurrency.Session).Health())
	})
}

func TestSessionCtx(t *testing.T) {
	t.Parallel()
	other := client(t)
	for _, end := range []struct {
		how   string
		end   func(t *testing.T, s *concurrency.Session)
		cause error
	}{
		{"the lease was lost", func(t *testing.T, s *concurrency.Session) {
			revoke(t, other, s)
		}, concurrency.ErrLeaseGone},
		{"Close", func(t *testing.T, s *concurrency.Session) {
			require.NoError(t, s.Close())
		}, context.Canceled},
		{"Orphan", func(t *testing.T, s *concurrency.Session) {
			revokedAtEnd(t, other, s.Lease())
			s.Orphan()
		}, context.Canceled},
		{"the closing of the client", func(t *testing.T, s *concurrency.Session) {
			revokedAtEnd(t, other, s.Lease())
			s.Client().Close()
		}, concurrency.ErrClientClosed},
	} {
		for more, opts := range map[string][]concurrency.SessionOption{
			"": {concurrency.WithTTL(5)},
			", with a context": {
				concurrency.WithTTL(5), concurrency.WithContext(context.Background()),
			},
		} {
			t.Run("cancelled before Done closes, with a cause: "+end.how+more, func(t *testing.T) {
				t.Parallel()
				s := session(t, client(t), opts...)
				require.NoError(t, s.Ctx().Err())
				end.end(t, s)
				requireClosed(t, s.Done(), "the session")
				require.Error(t, s.Ctx().Err())
				require.Equal(t, end.cause, context.Cause(s.Ctx()))
			})
		}
	}
}

// Nobody looks at the clock here, or asks whether the client is closed.
func TestTheClosingOfTheClientEndsAnIdleSession(t *testing.T) {
	t.Parallel()
	s := session(t, client(t), concurrency.WithTTL(600)) // the deadline is far away
	revokedAtEnd(t, client(t), s.Lease())
	over, done := s.Ctx().Done(), s.Done()
	s.Client().Close()
	requireClosed(t, over, "the context")
	requireClosed(t, done, "the session")
	require.Equal(t, concurrency.ErrClientClosed, context.Cause(s.Ctx()))
}

func TestSessionDoneWhenTheServerSaysSo(t *testing.T) {
	t.Parallel()
	c := client(t)
	s := session(t, c, concurrency.WithTTL(3))
	revoke(t, client(t), s)
	requireClosed(t, s.Done(), "the next renewal is refused")
	require.NoError(t, s.Close())
}

func TestSessionDoneBeforeAnybodyElseIsGivenWhatTheLeaseGuards(t *testing.T) {
	t.Parallel()
	ctx, name, other := t.Context(), prefix(t), client(t)
	p, c := proxied(t, server(t))
	s := session(t, c, concurrency.WithTTL(2))
	require.NoError(t, concurrency.NewMutex(s, name).Lock(ctx))
	rival := concurrency.NewMutex(session(t, other), name)
	call := etcdtest.Go(func() error { return rival.Lock(ctx) })
	etcdtest.WaitKeys(t, other, name, 2)
	p.Stall()
	requireClosed(t, s.Done(), "the lease may have expired")
	require.True(t, call.Running())
	require.NoError(t, call.Wait(t))
}

func TestSessionDoneIsCountedFromWhenARenewalWasSent(t *testing.T) {
	t.Parallel()
	// The answer is kept back for most of the TTL: what counts is the time of
	// sending, after which the lease is not renewed any more.
	c := client(t)
	f := counted(t, c)
	f.Refuse(fault.KeepAliveOnce, 1000, codes.Unavailable, "away")
	began := time.Now()
	s := session(t, c, concurrency.WithTTL(2))
	requireClosed(t, s.Done(), "the TTL has passed since the grant")
	require.Less(t, time.Since(began), 4*time.Second)
	require.ErrorIs(t, context.Cause(s.Ctx()), concurrency.ErrSessionExpired)
}

func TestSessionDoneIsNotClosedByTransientErrors(t *testing.T) {
	t.Parallel()
	p, c := proxied(t, server(t))
	f := counted(t, c)
	s := session(t, c, concurrency.WithTTL(5))
	f.Refuse(fault.KeepAliveOnce, 2, codes.Unavailable, "away")
	p.Cut()
	n := f.Count(fault.KeepAliveOnce)
	etcdtest.Eventually(t, func() bool { return f.Count(fault.KeepAliveOnce) > n+4 }, "renewed again")
	require.NoError(t, s.Ctx().Err())
}

func TestSessionDoneIsNotClosedByAServerThatIsAwayForLessThanTheTTL(t *testing.T) {
	t.Parallel()
	own := etcdtest.New(t)
	c := own.Client(t)
	f := counted(t, c)
	s := session(t, c, concurrency.WithTTL(6))
	own.Stop(0)
	n := f.Count(fault.KeepAliveOnce)
	require.NoError(t, own.Restart(0))
	etcdtest.Eventually(t, func() bool { return f.Count(fault.KeepAliveOnce) > n+1 }, "renewed again")
	require.NoError(t, s.Ctx().Err())
}

func TestSessionDoneIsClosedByAServerThatStaysAway(t *testing.T) {
	t.Parallel()
	p, c := proxied(t, server(t))
	f := counted(t, c)
	s := session(t, c, concurrency.WithTTL(2))
	p.Refuse()
	p.Cut()
	requireClosed(t, s.Done(), "the TTL has passed")
	require.ErrorIs(t, context.Cause(s.Ctx()), concurrency.ErrSessionExpired)
	require.Less(t, f.Count(fault.KeepAliveOnce), 100, "no busy loop")
}

func TestRevokedLeaseEndsTheSessionBeforeItsDeadline(t *testing.T) {
	t.Parallel()
	s := session(t, client(t), concurrency.WithTTL(4))
	revoke(t, client(t), s)
	requireClosed(t, s.Done(), "the next renewal is refused")
	require.True(t, time.Now().Before(s.Deadline()))
	require.ErrorIs(t, context.Cause(s.Ctx()), concurrency.ErrSessionExpired)
}

// An error that says that the session is over comes after its end; one that does not, because
// the key alone is gone, leaves the session alone.
func TestTheSessionHasEndedWhenAnErrorSaysSo(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		t.Run("from Do", func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			h := kind(l.session, l.name)
			require.ErrorIs(t, h.during(t.Context(), func(ctx context.Context) error {
				revoke(t, l.outside, l.session)
				return cause(t, ctx)
			}), concurrency.ErrSessionExpired)
			require.Error(t, l.session.Ctx().Err())
		})
		t.Run("from Do that the release reports", func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			l.faults.Hold(fault.Watch, 1)
			require.Equal(t, concurrency.ErrSessionExpired, kind(l.session, l.name).during(t.Context(), func(context.Context) error {
				revoke(t, l.outside, l.session)
				return nil
			}))
			require.Error(t, l.session.Ctx().Err())
		})
		t.Run("by Ctx, a little later", func(t *testing.T) {
			t.Parallel()
			l, h := taken(t, kind, concurrency.WithTTL(600)) // the next renewal is far away
			ctx := h.Ctx()
			revoke(t, l.outside, l.session)
			require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
			requireClosed(t, l.session.Done(), "the session")
		})
		t.Run("not when the lease can't be asked for in time", func(t *testing.T) {
			t.Parallel()
			l := newLockTest(t)
			l.held(t)
			h := kind(l.session, l.name)
			bound, cancel := context.WithCancel(t.Context())
			call := etcdtest.Go(func() error { return h.take(bound) })
			l.waitKeys(t, 2)
			l.watched(t, 1)
			asked := l.faults.Hold(fault.TimeToLive, 1)
			revoke(t, l.outside, l.session)
			requireClosed(t, asked.Reached(), "the question for the lease")
			cancel()
			require.Equal(t, context.Canceled, call.Wait(t))
		})
	})
	t.Run("from Proclaim", func(t *testing.T) {
		t.Parallel()
		b := newElectionFixture(t, server(t))
		b.wins(t, b.election, "value")
		revokedAtEnd(t, client(t), b.session.Lease()) // because it lives, and the session won't revoke it
		b.faults.Refuse(fault.Txn, 1, codes.NotFound, "etcdserver: requested lease not found")
		require.Equal(t, rpctypes.ErrLeaseNotFound, b.election.Proclaim(t.Context(), "new"))
		require.Error(t, b.session.Ctx().Err())
	})
}

func TestOrphan(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	t.Run("leaves the lease, which expires after at most its TTL", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		f := counted(t, c)
		s := session(t, c, concurrency.WithTTL(1))
		f.Reset()
		s.Orphan()
		requireClosed(t, s.Done(), "the session")
		require.Equal(t, "no calls", f.String())
		require.True(t, lives(t, c, s.Lease()))
		etcdtest.Eventually(t, func() bool { return !lives(t, c, s.Lease()) }, "the lease has expired")
		require.Zero(t, f.Count(fault.KeepAliveOnce))
		require.Equal(t, rpctypes.ErrLeaseNotFound, concurrency.NewMutex(s, prefix(t)).Lock(ctx))
	})
	t.Run("locks go on working for as long as the lease lives", func(t *testing.T) {
		t.Parallel()
		c, name := client(t), prefix(t)
		s, holder := session(t, c), session(t, c)
		s.Orphan()
		m, held := concurrency.NewMutex(s, name), concurrency.NewMutex(holder, name)
		require.NoError(t, m.Lock(ctx))
		require.NoError(t, m.Unlock(ctx))
		require.NoError(t, held.Lock(ctx))
		call := etcdtest.Go(func() error { return m.Lock(ctx) })
		etcdtest.WaitKeys(t, c, name, 2)
		require.NoError(t, held.Unlock(ctx))
		require.NoError(t, call.Wait(t))
		require.NoError(t, s.Close())
		etcdtest.WaitKeys(t, c, name, 0)
	})
	t.Run("and a call that hangs ends with the client", func(t *testing.T) {
		t.Parallel()
		c, name := client(t), prefix(t)
		f := counted(t, c)
		s := session(t, c)
		revokedAtEnd(t, client(t), s.Lease())
		s.Orphan()
		join := f.Hold(fault.Txn, 1)
		call := etcdtest.Go(func() error { <-join.Reached(); return c.Close() })
		err := within(t, 5*time.Second, func() error { return concurrency.NewMutex(s, name).Lock(ctx) })
		require.Equal(t, context.Canceled, err)
		_ = call.Wait(t) // what Close says of the wrapped client is not the matter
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
func TestCloseEndsWaitsBeforeItIsAnswered(t *testing.T) {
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

func TestCloseRevokesTheLeaseInOneCall(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	c, name := client(t), prefix(t)
	f := counted(t, c)
	s := session(t, c)
	require.NoError(t, concurrency.NewMutex(s, name).Lock(ctx))
	f.Reset()
	require.NoError(t, s.Close())
	require.Equal(t, "Revoke 1", f.String())
	etcdtest.WaitKeys(t, c, name, 0)
	require.False(t, lives(t, c, s.Lease()))
	require.Equal(t, rpctypes.ErrLeaseNotFound, concurrency.NewMutex(s, name).Lock(ctx))
}

func TestCloseEndsCallsThatWait(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	c, name := client(t), prefix(t)
	s := session(t, c)
	require.NoError(t, concurrency.NewMutex(session(t, c), name).Lock(ctx))
	call := etcdtest.Go(func() error { return concurrency.NewMutex(s, name).Lock(ctx) })
	etcdtest.WaitKeys(t, c, name, 2)
	require.NoError(t, s.Close())
	require.Equal(t, concurrency.ErrSessionExpired, call.Wait(t))
	etcdtest.WaitKeys(t, c, name, 1)
}

func TestCloseEndsCallsThatHang(t *testing.T) {
	t.Parallel()
	c, name := client(t), prefix(t)
	f := counted(t, c)
	s := session(t, c)
	join := f.Hold(fault.Txn, 1)
	call := etcdtest.Go(func() error { <-join.Reached(); return s.Close() })
	err := within(t, 5*time.Second, func() error { return concurrency.NewMutex(s, name).Lock(t.Context()) })
	require.Equal(t, concurrency.ErrSessionExpired, err)
	require.NoError(t, call.Wait(t))
}

func TestCloseTwiceAtOnce(t *testing.T) {
	t.Parallel()
	c := client(t)
	f := counted(t, c)
	s := session(t, c)
	revocation := f.HoldAnswer(fault.Revoke, 1)
	first := etcdtest.Go(s.Close)
	requireClosed(t, revocation.Reached(), "the revocation")
	require.NoError(t, s.Close())
	revocation.Open()
	require.NoError(t, first.Wait(t))
	require.Equal(t, 2, f.Count(fault.Revoke), "none is called off")
}

func TestCloseRepeatsOverTransientFaults(t *testing.T) {
	t.Parallel()
	c := client(t)
	f := counted(t, c)
	s := session(t, c)
	f.Refuse(fault.Revoke, 1, codes.Unavailable, "etcdserver: leader changed")
	f.LoseAnswer(fault.Revoke, 2, nil)
	require.NoError(t, s.Close())
	require.Equal(t, 3, f.Count(fault.Revoke))
	require.False(t, lives(t, c, s.Lease()))
}

func TestCloseThatFailedCanBeRepeated(t *testing.T) {
	t.Parallel()
	c := client(t)
	f := counted(t, c)
	s := session(t, c)
	f.Refuse(fault.Revoke, 1, codes.PermissionDenied, "etcdserver: permission denied")
	require.ErrorIs(t, s.Close(), rpctypes.ErrPermissionDenied)
	require.NoError(t, s.Close())
	require.False(t, lives(t, c, s.Lease()))
}

func TestCloseEndsWhenTheLeaseMustHaveExpired(t *testing.T) {
	t.Parallel()
	p, c := proxied(t, server(t))
	s := session(t, c, concurrency.WithTTL(2))
	p.Stall()
	require.Equal(t, context.DeadlineExceeded, within(t, 4*time.Second, s.Close))
	require.Equal(t, context.DeadlineExceeded, within(t, 4*time.Second, s.Close), "and again")
}

func TestCloseEndsWithTheContextOfTheSession(t *testing.T) {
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

func TestCloseOfALeaseThatIsGone(t *testing.T) {
	t.Parallel()
	c := client(t)
	s := session(t, c)
	revoke(t, c, s)
	require.NoError(t, s.Close())
}

func TestCloseTwice(t *testing.T) {
	t.Parallel()
	c := client(t)
	f := counted(t, c)
	s := session(t, c)
	require.NoError(t, s.Close())
	require.NoError(t, s.Close())
	require.Equal(t, 1, f.Count(fault.Revoke))
}

func TestCloseOnAClosedClient(t *testing.T) {
	t.Parallel()
	for _, opt := range []concurrency.SessionOption{
		concurrency.WithTTL(5), concurrency.WithContext(t.Context()),
	} {
		c := client(t)
		s := session(t, c, opt)
		revokedAtEnd(t, client(t), s.Lease())
		c.Close()
		require.Equal(t, context.Canceled, within(t, 2*time.Second, s.Close))
	}
}

func TestCloseWhileAFailedAcquisitionCleansUp(t *testing.T) {
	t.Parallel()
	c, name := client(t), prefix(t)
	f := counted(t, c)
	s := session(t, c)
	join := f.Hold(fault.Txn, 1)
	giveUp, cancel := context.WithCancel(t.Context())
	call := etcdtest.Go(func() error { return concurrency.NewMutex(s, name).Lock(giveUp) })
	requireClosed(t, join.Reached(), "the join")
	looking := f.Hold(fault.Get, 1)
	cancel()
	requireClosed(t, looking.Reached(), "the clean-up")
	require.NoError(t, within(t, 5*time.Second, s.Close))
	require.Equal(t, context.Canceled, call.Wait(t))
	require.False(t, lives(t, c, s.Lease()))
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

func TestCloseWaitsForWhatRunsInTheBackground(t *testing.T) {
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

func TestSessionDeadline(t *testing.T) {
	t.Parallel()
	t.Run("the sending of the last answered renewal, plus the TTL", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		f := counted(t, c)
		before := time.Now()
		s := session(t, c, concurrency.WithTTL(2))
		first := s.Deadline()
		require.WithinRange(t, first, before.Add(2*time.Second), time.Now().Add(2*time.Second))
		answer := f.HoldAnswer(fault.KeepAliveOnce, 1)
		requireClosed(t, answer.Reached(), "renewed")
		require.Equal(t, first, s.Deadline(), "without an answer")
		sent := time.Now()
		answer.Open()
		etcdtest.Eventually(t, func() bool { return s.Deadline().After(first) }, "with the answer")
		require.True(t, s.Deadline().Before(sent.Add(2*time.Second)))
	})
	t.Run("at which the session ends unless a renewal is answered before", func(t *testing.T) {
		t.Parallel()
		p, c := proxied(t, server(t))
		s := session(t, c, concurrency.WithTTL(1))
		p.Stall()
		requireClosed(t, s.Done(), "the session")
		require.False(t, time.Now().Before(s.Deadline()))
	})
}

func TestFirstDeadline(t *testing.T) {
	t.Parallel()
	c := client(t)
	f := counted(t, c)
	var answered time.Time
	f.After(fault.Grant, 1, func(error) { answered = time.Now() })
	s := session(t, c)
	require.False(t, s.Deadline().After(answered.Add(s.TTL())), "the lease counts from earlier")
}

func TestWithSafetyMargin(t *testing.T) {
	t.Parallel()
	t.Run("gives up this much before the lease could end", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		f := counted(t, c)
		f.Refuse(fault.KeepAliveOnce, 1000, codes.Unavailable, "away")
		before := time.Now()
		s := session(t, c, concurrency.WithTTL(30), concurrency.WithSafetyMargin(29*time.Second))
		require.WithinRange(t, s.Deadline(), before.Add(time.Second), time.Now().Add(time.Second))
		requireClosed(t, s.Done(), "the session")
		require.False(t, time.Now().Before(s.Deadline()))
		require.Equal(t, concurrency.ErrDeadline, context.Cause(s.Ctx()))
		require.True(t, lives(t, c, s.Lease()))
	})
	t.Run("that of a lease brought along", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		id := granted(t, c, 8)
		f := counted(t, c)
		s := session(t, c, concurrency.WithLease(id), concurrency.WithSafetyMargin(2*time.Second))
		etcdtest.Eventually(t, func() bool { return f.Count(fault.KeepAliveOnce) > 3 }, "renewals")
		require.NoError(t, s.Ctx().Err())
	})
	t.Run("negative, or not shorter than the TTL, is an error", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		for _, opts := range [][]concurrency.SessionOption{
			{concurrency.WithSafetyMargin(-1)},
			{concurrency.WithSafetyMargin(5 * time.Second), concurrency.WithTTL(5)},
			{concurrency.WithSafetyMargin(5 * time.Second), concurrency.WithLease(granted(t, c, 5))},
			{concurrency.WithSafetyMargin(-1), concurrency.WithLease(granted(t, c, 5))},
		} {
			s, err := concurrency.NewSession(c, opts...)
			require.ErrorContains(t, err, "concurrency: a safety margin of ")
			require.Nil(t, s)
		}
	})
}

func TestSafetyMargin(t *testing.T) {
	t.Parallel()
	t.Run("ends the session this much before the lease could end", func(t *testing.T) {
		t.Parallel()
		c, outside := client(t), client(t)
		f := counted(t, c)
		f.Refuse(fault.KeepAliveOnce, 1000, codes.Unavailable, "away")
		before := time.Now()
		s := session(t, c, concurrency.WithTTL(6), concurrency.WithSafetyMargin(5*time.Second))
		opened := time.Now()
		require.WithinRange(t, s.Deadline(), before.Add(time.Second), opened.Add(time.Second))
		m := concurrency.NewMutex(s, prefix(t))
		require.NoError(t, m.Lock(t.Context()))
		require.ErrorIs(t, cause(t, m.Ctx()), concurrency.ErrSessionExpired)
		require.False(t, time.Now().Before(s.Deadline()))
		require.Less(t, time.Since(opened), 4*time.Second)
		requireClosed(t, s.Done(), "the session")
		require.True(t, lives(t, outside, s.Lease()), "the lease has the margin left")
		require.NoError(t, s.Close())
		require.False(t, lives(t, outside, s.Lease()), "Close revokes it")
	})
	t.Run("leaves time for renewals", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		f := counted(t, c)
		s := session(t, c, concurrency.WithTTL(5), concurrency.WithSafetyMargin(3*time.Second))
		etcdtest.Eventually(t, func() bool { return f.Count(fault.KeepAliveOnce) > 5 }, "renewals for longer than it would live by one")
		require.NoError(t, s.Ctx().Err())
		require.Equal(t, 5*time.Second, s.TTL())
	})
	t.Run("that is negative, or not shorter than the TTL, is an error", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		f := counted(t, c)
		for _, opts := range [][]concurrency.SessionOption{
			{concurrency.WithSafetyMargin(-1)},
			{concurrency.WithTTL(2), concurrency.WithSafetyMargin(2 * time.Second)},
			{concurrency.WithTTL(2), concurrency.WithSafetyMargin(time.Hour)},
			{concurrency.WithSafetyMargin(time.Minute), concurrency.WithTTL(0)},
			{concurrency.WithLease(granted(t, c, 5)), concurrency.WithSafetyMargin(-time.Second)},
			{concurrency.WithLease(granted(t, c, 5)), concurrency.WithSafetyMargin(5 * time.Second)},
		} {
			f.Reset()
			s, err := concurrency.NewSession(c, opts...)
			require.Nil(t, s)
			require.ErrorContains(t, err, "concurrency: ")
			require.ErrorContains(t, err, "margin")
			require.Zero(t, f.Count(fault.Grant), "no lease is left")
			require.Zero(t, f.Count(fault.Revoke), "nor a lease of the caller's taken away")
		}
	})
}

func TestSafetyMarginAndWithLease(t *testing.T) {
	t.Parallel()
	t.Run("counts from what is left of the lease", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		f := counted(t, c)
		id := granted(t, c, 30)
		f.Refuse(fault.KeepAliveOnce, 1000, codes.Unavailable, "away")
		s := session(t, c, concurrency.WithLease(id), concurrency.WithSafetyMargin(10*time.Second))
		require.Equal(t, 30*time.Second, s.TTL())
		// The server reports whole seconds, rounded down.
		require.WithinRange(t, s.Deadline(), time.Now().Add(10*time.Second), time.Now().Add(20*time.Second))
		s.Orphan()
	})
	t.Run("a lease with less left than the margin is renewed first", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		f := counted(t, c)
		id := granted(t, c, 4)
		etcdtest.Eventually(t, func() bool {
			resp, err := c.TimeToLive(t.Context(), id)
			return err == nil && resp.TTL <= 2
		}, "little is left")
		s := session(t, c, concurrency.WithLease(id), concurrency.WithSafetyMargin(2*time.Second))
		require.NotZero(t, f.Count(fault.KeepAliveOnce))
		require.NoError(t, s.Ctx().Err())
		require.Greater(t, time.Until(s.Deadline()), time.Second/2)
		etcdtest.Eventually(t, func() bool { return f.Count(fault.KeepAliveOnce) > 5 }, "more renewals")
		require.NoError(t, s.Ctx().Err())
	})
	t.Run("or else NewSession fails, and leaves the lease", func(t *testing.T) {
		t.Parallel()
		c := client(t)
		f := counted(t, c)
		id := granted(t, c, 4)
		etcdtest.Eventually(t, func() bool {
			resp, err := c.TimeToLive(t.Context(), id)
			return err == nil && resp.TTL <= 3
		}, "little is left")
		f.Refuse(fault.KeepAliveOnce, 1000, codes.PermissionDenied, "etcdserver: permission denied")
		_, err := concurrency.NewSession(c, concurrency.WithLease(id), concurrency.WithSafetyMargin(3500*time.Millisecond))
		require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Zero(t, f.Count(fault.Revoke))
	})
}

func TestCtxEndsWithTheDeadline(t *testing.T) {
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		for _, asked := range []string{"before", "while"} {
			t.Run("when nothing can be heard, asked for "+asked, func(t *testing.T) {
				t.Parallel()
				p, l := remoteLockTest(t, server(t), concurrency.WithTTL(2))
				h := kind(l.session, l.name)
				require.NoError(t, h.take(t.Context()))
				rival := kind(session(t, l.outside), l.name)
				call := etcdtest.Go(func() error { return rival.take(t.Context()) })
				l.waitKeys(t, 2)
				if asked == "before" {
					h.Ctx()
					l.watched(t, 1)
				}
				p.Stall()
				ctx := h.Ctx()
				require.NoError(t, ctx.Err())
				require.ErrorIs(t, cause(t, ctx), concurrency.ErrSessionExpired)
				require.True(t, call.Running(), "a rival is in")
				require.False(t, time.Now().Before(l.session.Deadline()), "too early")
				require.NoError(t, call.Wait(t))
			})
		}
		t.Run("and with the cause of the context given to the session", func(t *testing.T) {
			t.Parallel()
			reason := errors.New("enough")
			bound, cancel := context.WithCancelCause(t.Context())
			l, h := taken(t, kind, concurrency.WithContext(bound))
			revokedAtEnd(t, l.outside, l.session.Lease())
			ctx := h.Ctx()
			cancel(reason)
			require.Equal(t, reason, cause(t, ctx))
		})
	})
}

// cutOff is a holder that is parted from the servers, and a rival that waits behind it.
// What the holder could know is looked at when the rival's acquisition returns. The witness
// is a bare timer for the same deadline: when even that has not fired by then, this process
// was not run, which no timeout survives.
type cutOff struct {
	proxy   *fault.Proxy
	session *concurrency.Session
	calls   []*etcdtest.Call

	known, isIn     time.Time // each written before its call has returned
	told, witnessed bool      // when the rival was in
}

// listening is how a holder notices the end.
type listening struct {
	how string
	to  func(tb testing.TB, l *lockTest, h holder) <-chan struct{}
}

var listenings = []listening{
	{"by the session alone", func(_ testing.TB, l *lockTest, _ holder) <-chan struct{} {
		return l.session.Done()
	}},
	{"by Ctx, its own-key watch working", func(tb testing.TB, l *lockTest, h holder) <-chan struct{} {
		ctx := h.Ctx()
		etcdtest.Eventually(tb, func() bool {
			return l.faults.Count(fault.Watch) >= 1 || ctx.Err() != nil
		}, "the watch, of %v", l.faults)
		return ctx.Done()
	}},
	{"by Ctx, its watch held back", func(tb testing.TB, l *lockTest, h holder) <-chan struct{} {
		held := l.faults.Hold(fault.Watch, 1)
		ctx := h.Ctx()
		select {
		case <-held.Reached():
		case <-ctx.Done():
		}
		return ctx.Done()
	}},
}

// newCutOff has a holder that listens, and a rival that waits. Where a machine does
// not run this process for a TTL, a session may end before it holds anything: then another
// is opened.
func newCutOff(
	tb testing.TB, kind func(*concurrency.Session, string) holder, how listening,
	outside *clientv3.Client, ttl int,
) *cutOff {
	tb.Helper()
	p, c := proxied(tb, server(tb))
	l := &lockTest{name: prefix(tb), client: c, outside: outside, faults: counted(tb, c)}
	var h holder
	etcdtest.Eventually(tb, func() (held bool) {
		s, err := concurrency.NewSession(c, concurrency.WithTTL(ttl))
		if err != nil {
			return false
		}
		tb.Cleanup(func() { s.Close() })
		l.session, h = s, kind(s, l.name)
		if err := h.take(context.Background()); err != nil {
			tb.Logf("ended before it was cut off: %v", err)
			s.Close()
			return false
		}
		return true
	}, "a holder")
	l.faults.Reset()
	s, end := l.session, how.to(tb, l, h)
	rival := kind(session(tb, outside), l.name)
	o := &cutOff{proxy: p, session: s}
	witness := make(chan struct{})
	var look func()
	look = func() {
		if left := time.Until(s.Deadline()); left > 0 { // it is moved on by every renewal
			time.AfterFunc(left, look)
		} else {
			close(witness)
		}
	}
	look()
	o.calls = append(o.calls, etcdtest.Go(func() error {
		<-end
		o.known = time.Now()
		return nil
	}), etcdtest.Go(func() error {
		err := rival.take(context.Background())
		o.told, o.witnessed = isClosed(end), isClosed(witness)
		o.isIn = time.Now()
		return err
	}))
	etcdtest.Eventually(tb, func() bool {
		return len(etcdtest.Keys(tb, outside, l.name+"/")) == 2 || !o.calls[1].Running()
	}, "the rival waits")
	return o
}

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// verdict is what became of a cut-off: lead is by how much the holder knew before the
// rival was in, at least.
type verdict struct {
	overlap, excused bool
	lead             time.Duration
}

func (o *cutOff) verdict(tb testing.TB) verdict {
	tb.Helper()
	for _, call := range o.calls {
		require.NoError(tb, call.Wait(tb))
	}
	o.proxy.Accept()
	o.proxy.Resume()
	deadline := o.session.Deadline()
	require.False(tb, o.isIn.Before(deadline), "a rival is in before the deadline")
	if !o.told {
		tb.Logf("the rival was in %v after the deadline, the holder knew after %v, the witness by then: %v",
			o.isIn.Sub(deadline), o.known.Sub(deadline), o.witnessed)
	}
	return verdict{!o.told && o.witnessed, !o.told && !o.witnessed, max(o.isIn.Sub(o.known), 0)}
}

// cut parts the holder at a random phase of its renewals, in one of three ways.
func (o *cutOff) cut() {
	ways := []func(){o.proxy.Stall, o.proxy.StallDown, o.proxy.Sever}
	time.AfterFunc(rand.N(o.session.TTL()/2), ways[rand.IntN(len(ways))])
}

// cutOffs are n at the same time, half of them with a TTL of 5 s if the run is long.
func cutOffs(
	t *testing.T, kind func(*concurrency.Session, string) holder, how listening,
	outside *clientv3.Client, n int, long bool,
) (verdicts []verdict) {
	t.Helper()
	t.Run("together", func(t *testing.T) { // so that what they used is closed
		var all []*cutOff
		for i := range n {
			ttl := 2
			if long && i%2 == 1 {
				ttl = 5
			}
			all = append(all, newCutOff(t, kind, how, outside, ttl))
		}
		for _, o := range all {
			o.cut()
		}
		for _, o := range all {
			verdicts = append(verdicts, o.verdict(t))
		}
	})
	require.Len(t, verdicts, n)
	return verdicts
}

// TRIALS sets the number of cut-offs of each kind; in a long run every other one has a
// TTL of 5 s instead of 2. Overlaps that the witness excuses prove nothing, neither way:
// a fiftieth of the trials may be lost to them, and one of a short run.
func TestCtxEndsBeforeARivalIsIn(t *testing.T) {
	const batch = 24 // at the same time, so that the machine can run them
	trials := 24
	if n, err := strconv.Atoi(os.Getenv("TRIALS")); err == nil && n > 0 {
		trials = n
	}
	eachKind(t, func(t *testing.T, kind func(*concurrency.Session, string) holder) {
		for _, how := range listenings {
			t.Run(how.how, func(t *testing.T) {
				t.Parallel()
				overlaps, excused, outside, least := 0, 0, client(t), time.Hour
				for done := 0; done < trials; done += batch {
					n := min(batch, trials-done)
					for _, v := range cutOffs(t, kind, how, outside, n, trials >= 100) {
						least = min(least, v.lead)
						switch {
						case v.overlap:
							overlaps++
						case v.excused:
							excused++
						}
					}
				}
				t.Logf("%s: %d cut-offs, %d overlaps, %d more excused by a process that was not run, the closest by %v",
					t.Name(), trials, overlaps, excused, least.Round(time.Millisecond))
				require.Zero(t, overlaps, "of %d", trials)
				require.LessOrEqual(t, excused, max(trials/50, 1), "too many are excused to prove anything")
			})
		}
	})
}

// sessions are n that are opened at the same time.
func sessions(tb testing.TB, c *clientv3.Client, n int, opts ...concurrency.SessionOption) []*concurrency.Session {
	tb.Helper()
	all := make([]*concurrency.Session, n)
	var wg sync.WaitGroup
	for worker := range 16 {
		wg.Go(func() {
			for i := worker; i < n; i += 16 {
				s, err := concurrency.NewSession(c, opts...)
				if assert.NoError(tb, err) {
					all[i] = s
					tb.Cleanup(func() { s.Close() })
				}
			}
		})
	}
	wg.Wait()
	require.False(tb, tb.Failed())
	return all
}

// streams counts the keep-alive streams of a bubble, and the renewals on them.
type streams struct{ opened, ended, asked atomic.Int64 }

// note is the trace of the bubble.
func (s *streams) note(e virtual.Event) {
	switch {
	case e.Kind == virtual.KeepAlive && e.What == virtual.Sent:
		s.opened.Add(1)
	case e.Kind == virtual.KeepAlive && e.What == virtual.Answered:
		s.ended.Add(1)
	case e.What == virtual.Asked:
		s.asked.Add(1)
	}
}

func (s *streams) open() int { return int(s.opened.Load() - s.ended.Load()) }

func TestTheSessionsOfAClientShareAStream(t *testing.T) {
	var shared streams
	virtual.Run(t, virtual.Options{Trace: shared.note}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		all := sessions(t, c, 50, concurrency.WithTTL(6))
		etcdtest.Eventually(t, func() bool { return shared.asked.Load() > 150 }, "each renewed a few times")
		for _, s := range all {
			require.NoError(t, s.Ctx().Err())
		}
		require.EqualValues(t, 1, shared.opened.Load())
		for _, s := range all[1:] {
			s.Orphan()
		}
		require.Equal(t, 1, shared.open())
		require.NoError(t, all[0].Close())
		etcdtest.Eventually(t, func() bool { return shared.open() == 0 }, "none is left when the last session has ended")
		s := session(t, c, concurrency.WithTTL(3))
		etcdtest.Eventually(t, func() bool { return shared.open() == 1 }, "and the next session has one")
		survives(t, s, 2)
	})
}

func TestALeaseThatWasGivenSharesTheStream(t *testing.T) {
	var shared streams
	virtual.Run(t, virtual.Options{Trace: shared.note}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		s := session(t, c, concurrency.WithTTL(6))
		s.Orphan()
		opened := shared.opened.Load()
		heir := session(t, c, concurrency.WithLease(s.Lease()))
		survives(t, heir, 10)
		require.EqualValues(t, 1, shared.opened.Load()-opened)
	})
}

func TestASessionIsRenewedEveryThirdOfItsLife(t *testing.T) {
	const thirds = 300
	var shared streams
	virtual.Run(t, virtual.Options{Trace: shared.note}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		survives(t, session(t, c, concurrency.WithTTL(3)), thirds/3)
	})
	require.GreaterOrEqual(t, shared.asked.Load(), int64(thirds-1))
	require.LessOrEqual(t, shared.asked.Load(), int64(thirds*10/9+1), "each may be a tenth early")
}

func TestRoundTrips(t *testing.T) {
	const ttl = 6
	for _, trip := range []time.Duration{
		0, 2 * time.Millisecond, 10 * time.Millisecond, 40 * time.Millisecond,
		ttl * time.Second / 10, ttl * time.Second * 3 / 10, ttl * time.Second / 2, ttl * time.Second * 55 / 100,
	} {
		t.Run(trip.String(), func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, c, n := remote(b)
				n.SetRoundTrip(virtual.RoundTrip{Min: trip, Max: trip})
				survives(t, session(t, c, concurrency.WithTTL(ttl)), 30)
			})
		})
	}
}

// A session whose grant has an answer that is later than that of the next renewal would be
// lasts from the first renewal that is answered.
func TestALateGrantIsRenewedFirst(t *testing.T) {
	virtual.Run(t, virtual.Options{}, lateGrantIsRenewedFirst)
}

func lateGrantIsRenewedFirst(b *virtual.Bubble) {
	t, c, _ := remote(b)
	f := counted(t, c)
	grant, renewal := f.HoldAnswer(fault.Grant, 1), f.HoldAnswer(fault.KeepAliveOnce, 1)
	var s *concurrency.Session
	call := etcdtest.Go(func() (err error) {
		s, err = concurrency.NewSession(c, concurrency.WithTTL(4))
		return err
	})
	requireClosed(t, grant.Reached(), "granted")
	<-time.After(2200 * time.Millisecond)
	grant.Open()
	requireClosed(t, renewal.Reached(), "renewed at once")
	sent := time.Now()
	require.True(t, call.Running())
	renewal.Open()
	require.NoError(t, call.Wait(t))
	t.Cleanup(func() { s.Close() })
	require.WithinDuration(t, sent.Add(4*time.Second), s.Deadline(), time.Millisecond)
	survives(t, s, 2)
}

func TestALateGrantThatIsNotRenewedIsGivenBack(t *testing.T) {
	virtual.Run(t, virtual.Options{}, lateGrantIsGivenBack)
}

// A renewal that is not answered is no reason to wait for it when NewSession has failed.
func TestALateGrantThatIsNotRenewedIsGivenBackAtOnce(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		f := counted(t, c)
		grant := f.HoldAnswer(fault.Grant, 1)
		for nth := range 10 {
			f.HoldAnswer(fault.KeepAliveOnce, nth+1)
		}
		call := etcdtest.Go(func() error {
			_, err := concurrency.NewSession(c, concurrency.WithTTL(4))
			return err
		})
		requireClosed(t, grant.Reached(), "granted")
		<-time.After(2200 * time.Millisecond)
		grant.Open()
		answered := time.Now()
		require.ErrorContains(t, call.Wait(t), "renewed its lease within 4s")
		require.Less(t, time.Since(answered), 4100*time.Millisecond)
	})
}

func lateGrantIsGivenBack(b *virtual.Bubble) {
	t, c, _ := remote(b)
	f := counted(t, c)
	grant := f.HoldAnswer(fault.Grant, 1)
	f.Refuse(fault.KeepAliveOnce, 1000, codes.Unknown, "renewals are refused")
	call := etcdtest.Go(func() error {
		_, err := concurrency.NewSession(c, concurrency.WithTTL(4))
		return err
	})
	requireClosed(t, grant.Reached(), "granted")
	<-time.After(2200 * time.Millisecond)
	grant.Open()
	err := call.Wait(t)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	require.ErrorContains(t, err, "renewed its lease within 4s")
	require.ErrorContains(t, err, "renewals are refused")
	resp, err := c.Leases(t.Context())
	require.NoError(t, err)
	require.Empty(t, resp.Leases)
	require.Equal(t, 1, f.Count(fault.Revoke), "it is not left to run out")
}

func TestRenewalsThroughEtcdsProxy(t *testing.T) {
	t.Parallel()
	c := etcdtest.Dial(t, etcdtest.GRPCProxy(t, server(t).Endpoint(0)))
	s := session(t, c, concurrency.WithTTL(2))
	survives(t, s, 4)
	require.NoError(t, s.Close())
	require.False(t, lives(t, c, s.Lease()))
}

func TestRenewalsThatAreRefused(t *testing.T) {
	for _, code := range []codes.Code{codes.Unavailable, codes.Internal, codes.ResourceExhausted, codes.Unknown, codes.Unauthenticated} {
		t.Run(code.String(), func(t *testing.T) {
			var shared streams
			virtual.Run(t, virtual.Options{Trace: shared.note}, func(b *virtual.Bubble) {
				t, c, n := remote(b)
				all := sessions(t, c, 20, concurrency.WithTTL(12))
				first, began := shared.opened.Load(), time.Now()
				n.SetScope(virtual.RenewalsOnly)
				n.Set("refused-"+code.String(), 1)
				n.Cut() // the open stream
				etcdtest.Eventually(t, func() bool { return shared.opened.Load() > first+7 }, "asked again and again")
				require.GreaterOrEqual(t, time.Since(began), 7*250*time.Millisecond)
				shared.areRenewed(t, all, n)
			})
		})
	}
	t.Run("by calls", func(t *testing.T) {
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t, c, _ := remote(b)
			f := counted(t, c)
			pauses := &pausing{Lease: c.Lease, least: time.Hour, failed: map[clientv3.LeaseID]time.Time{}}
			c.Lease = pauses
			all := sessions(t, c, 4, concurrency.WithTTL(12))
			f.Refuse(fault.KeepAliveOnce, 20, codes.Unavailable, "refused")
			etcdtest.Eventually(t, func() bool { return f.Count(fault.KeepAliveOnce) > 20+len(all) }, "asked again and again")
			for _, s := range all {
				require.NoError(t, s.Ctx().Err())
			}
			pauses.mu.Lock()
			defer pauses.mu.Unlock()
			require.GreaterOrEqual(t, pauses.least, 250*time.Millisecond, "those of others cut no pause short")
		})
	})
}

// pausing measures the pauses between a renewal that failed and the next of the same lease.
type pausing struct {
	clientv3.Lease

	mu     sync.Mutex // guards the fields below
	least  time.Duration
	failed map[clientv3.LeaseID]time.Time
}

// KeepAliveOnce renews.
func (p *pausing) KeepAliveOnce(ctx context.Context, id clientv3.LeaseID) (*clientv3.LeaseKeepAliveResponse, error) {
	p.mu.Lock()
	if at, ok := p.failed[id]; ok {
		p.least = min(p.least, time.Since(at))
		delete(p.failed, id)
	}
	p.mu.Unlock()
	resp, err := p.Lease.KeepAliveOnce(ctx, id)
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		p.failed[id] = time.Now()
	}
	return resp, err
}

// areRenewed lifts the faults, and fails the test if a session has not lived through them.
func (s *streams) areRenewed(t *testing.T, all []*concurrency.Session, n *virtual.Network) {
	t.Helper()
	n.Calm()
	asked := s.asked.Load()
	etcdtest.Eventually(t, func() bool { return s.asked.Load() > asked+int64(len(all)) }, "renewed again")
	for _, s := range all {
		require.NoError(t, s.Ctx().Err())
	}
}

// A client has two links to the servers, of which one falls silent without being closed. Which one,
// the seed decides: that of the stream as often as the other. What else the client sends, when
// its watches have been silent for as long as its renewals, takes turns with the new streams.
func TestAMemberThatFallsSilentBesideWatches(t *testing.T) {
	for _, by := range []string{"stream", "calls"} {
		t.Run("renewed by "+by, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, c, n := remote(b)
				if by == "calls" {
					counted(t, c)
				}
				other, _ := b.Client("other")
				rival := session(t, other)
				ctx, cancel := context.WithCancel(context.Background())
				var waiters sync.WaitGroup
				defer waiters.Wait()
				defer cancel()
				s := session(t, c, concurrency.WithTTL(6))
				for i := range 3 {
					line := fmt.Sprint("line ", i)
					require.NoError(t, concurrency.NewMutex(rival, line).Lock(ctx))
					waiters.Go(func() { _ = concurrency.NewMutex(s, line).Lock(ctx) })
					own := concurrency.NewMutex(s, fmt.Sprint("own ", i))
					require.NoError(t, own.Lock(ctx))
					own.Ctx()
				}
				phase := b.Rand("phases")
				for range 100 {
					b.Sleep(time.Duration(phase.Int64N(int64(s.TTL()))))
					n.Silence(2 * s.TTL())
					survives(t, s, 3)
				}
			})
		})
	}
}

// Responses that other sessions of the client got just before the silence don't hide it.
func TestAMemberThatFallsSilentBesideOtherSessions(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, n := remote(b)
		phase := b.Rand("phases")
		n.SetRoundTrip(virtual.RoundTrip{Min: 500 * time.Millisecond, Max: 500 * time.Millisecond})
		for range 30 {
			var all []*concurrency.Session
			for range 4 {
				b.Sleep(time.Duration(phase.Int64N(int64(3 * time.Second))))
				all = append(all, session(t, c, concurrency.WithTTL(6)))
			}
			b.Sleep(time.Duration(phase.Int64N(int64(6 * time.Second))))
			n.Silence(12 * time.Second)
			survives(t, all[0], 3)
			for _, s := range all {
				require.NoError(t, s.Ctx().Err())
				require.NoError(t, s.Close())
			}
		}
	})
}

// A session that lives for less than a round trip asks all members in vain. It takes no stream from
// the sessions that live for longer.
func TestASessionOfLessThanARoundTripCostsTheOthersNothing(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, n := remote(b)
		all := sessions(t, c, 8, concurrency.WithTTL(6))
		n.SetRoundTrip(virtual.RoundTrip{Min: 3100 * time.Millisecond, Max: 3100 * time.Millisecond})
		for range 20 {
			_, err := concurrency.NewSession(c, concurrency.WithTTL(6), concurrency.WithSafetyMargin(3*time.Second))
			require.ErrorContains(t, err, "renewed its lease")
			for _, s := range all {
				require.NoError(t, s.Ctx().Err())
			}
		}
	})
}

// The calls that a session makes in silence take turns with those of others that are renewed in the same
// instant. Still one of them reaches the other member.
func TestAMemberThatFallsSilentBesideOtherSessionsThatAreRenewedByCalls(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, n := remote(b)
		counted(t, c)
		phase := b.Rand("phases")
		for range 30 {
			all := sessions(t, c, 2+phase.IntN(4), concurrency.WithTTL(6))
			b.Sleep(time.Duration(phase.Int64N(int64(6 * time.Second))))
			n.Silence(12 * time.Second)
			survives(t, all[0], 3)
			for _, s := range all {
				require.NoError(t, s.Ctx().Err())
				require.NoError(t, s.Close())
			}
		}
	})
}

// A lease that has just expired is not renewed before it is revoked. Who goes on with it does not
// hold up the other sessions of the client.
func TestALeaseThatHasExpiredHoldsNobodyUp(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, n := remote(b)
		other, _ := b.Client("other")
		n.SetRoundTrip(virtual.RoundTrip{Min: 530 * time.Millisecond, Max: 530 * time.Millisecond})
		s := session(t, c, concurrency.WithTTL(1))
		resumed, expired := 0, 0
		for i := range 400 {
			lease, err := other.Grant(context.Background(), 1)
			require.NoError(t, err)
			b.Sleep(time.Duration(i%100) * 10 * time.Millisecond)
			heir, err := concurrency.NewSession(c, concurrency.WithLease(lease.ID))
			if err == nil {
				resumed++
				require.NoError(t, heir.Close())
			} else {
				expired++
			}
			require.NoError(t, s.Ctx().Err())
		}
		require.Positive(t, resumed)
		require.Positive(t, expired)
	})
}

// All streams of a client die without a word, while sessions come and go. When new streams work,
// new sessions live.
func TestSessionsThatComeAndGoKeepNoDeadStream(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, n := remote(b)
		ctx, cancel := context.WithCancel(context.Background())
		var guests sync.WaitGroup
		defer guests.Wait()
		defer cancel()
		for i := range 8 {
			rnd := b.Rand(fmt.Sprintf("guest %d", i))
			guests.Go(func() {
				for ctx.Err() == nil {
					s, err := concurrency.NewSession(c, concurrency.WithTTL(3))
					if !assert.NoError(t, err) {
						return
					}
					b.Sleep(time.Duration(rnd.Int64N(int64(s.TTL()))))
					assert.NoError(t, s.Close())
				}
			})
		}
		n.Set("stream-dead", 1)
		b.Sleep(time.Minute)
		n.Set("stream-dead", 0)
		b.Sleep(virtual.Longest + 3*time.Second) // by then each of them has died, and has been silent for a life
		for range 10 {
			s := session(t, c, concurrency.WithTTL(3))
			survives(t, s, 2)
			require.NoError(t, s.Close())
		}
	})
}

// The same with nothing beside. The stream is on the silent link a few times.
func TestAMemberThatFallsSilent(t *testing.T) {
	var shared streams
	virtual.Run(t, virtual.Options{Trace: shared.note}, func(b *virtual.Bubble) {
		t, c, n := remote(b)
		s := session(t, c, concurrency.WithTTL(6))
		for range 20 {
			asked := shared.asked.Load()
			etcdtest.Eventually(t, func() bool { return shared.asked.Load() > asked }, "renewed")
			n.Silence(2 * s.TTL())
			survives(t, s, 2)
		}
		etcdtest.Eventually(t, func() bool { return shared.open() <= 2 }, "two streams at most")
	})
	require.Greater(t, shared.opened.Load(), int64(5), "the stream was on the silent link a few times")
}

// The renewal of one lease is refused for good, by the end of the stream that it shares
// with the others.
func TestARefusedLeaseKeepsTheOthersAlive(t *testing.T) {
	t.Parallel()
	if !server(t).Embedded() { // older servers ask for no permission to renew
		return
	}
	own := etcdtest.New(t)
	root, ctx := own.Client(t), t.Context()
	must := func(_ any, err error) {
		t.Helper()
		require.NoError(t, err)
	}
	for _, name := range []string{"root", "user"} {
		must(root.UserAdd(ctx, name, "secret"))
		must(root.RoleAdd(ctx, name))
		must(root.UserGrantRole(ctx, name, name))
	}
	readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
	for _, name := range []string{"mine/", "theirs/"} {
		must(root.RoleGrantPermission(ctx, "user", name, clientv3.GetPrefixRangeEnd(name), readWrite))
	}
	must(root.AuthEnable(ctx))
	as := func(user string) *clientv3.Client {
		cfg := etcdtest.ClientConfig(own.Endpoints()...)
		cfg.Username, cfg.Password = user, "secret"
		c, err := clientv3.New(cfg)
		require.NoError(t, err)
		t.Cleanup(func() { c.Close() })
		return c
	}
	c := as("user")
	all := sessions(t, c, 12, concurrency.WithTTL(6))
	refused, others := all[:4], all[4:]
	for i, s := range refused {
		must(c.Put(ctx, fmt.Sprintf("theirs/%d", i), "", clientv3.WithLease(s.Lease())))
	}
	must(as("root").RoleRevokePermission(ctx, "user", "theirs/", clientv3.GetPrefixRangeEnd("theirs/")))
	for _, s := range refused {
		requireClosed(t, s.Done(), "the session that may not renew its lease")
		require.ErrorIs(t, context.Cause(s.Ctx()), concurrency.ErrSessionExpired)
	}
	survives(t, others[0], 2)
	for _, s := range others {
		require.NoError(t, s.Ctx().Err())
	}
}

// If a client has no stream of its own, calls run beside each other.
func TestRenewalsByCalls(t *testing.T) {
	inBubble := func(f func(t *testing.T, c *clientv3.Client)) func(*testing.T) {
		return func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, c, _ := remote(b)
				f(t, c)
			})
		}
	}
	t.Run("an answer that is missing keeps no other back", inBubble(func(t *testing.T, c *clientv3.Client) {
		f := counted(t, c)
		s := session(t, c, concurrency.WithTTL(3))
		silent := f.HoldAnswer(fault.KeepAliveOnce, 1)
		requireClosed(t, silent.Reached(), "the first renewal")
		survives(t, s, 2)
		silent.Open()
	}))
	t.Run("a late answer counts, from its own sending", inBubble(func(t *testing.T, c *clientv3.Client) {
		f := counted(t, c)
		s := session(t, c, concurrency.WithTTL(6))
		before := s.Deadline()
		late := f.HoldAnswer(fault.KeepAliveOnce, 1)
		requireClosed(t, late.Reached(), "the first renewal")
		sent := time.Now()
		f.Hold(fault.KeepAliveOnce, 1)
		f.Hold(fault.KeepAliveOnce, 2)
		<-time.After(time.Until(before.Add(-time.Second)))
		require.Equal(t, before, s.Deadline())
		late.Open()
		etcdtest.Eventually(t, func() bool { return s.Deadline().After(before) }, "the answer counts")
		require.WithinRange(t, s.Deadline(), before, sent.Add(6*time.Second))
	}))
	t.Run("no more are under way than can be of use", inBubble(func(t *testing.T, c *clientv3.Client) {
		f := counted(t, c)
		s := session(t, c, concurrency.WithTTL(3))
		for n := range 10 {
			f.Hold(fault.KeepAliveOnce, n+1)
		}
		requireClosed(t, s.Done(), "the session")
		require.LessOrEqual(t, f.Count(fault.KeepAliveOnce), 1+2+2, "after each third of its life")
	}))
	t.Run("one whose answer would be of no use ends", inBubble(func(t *testing.T, c *clientv3.Client) {
		silent := &silentOnce{Lease: c.Lease, lasted: make(chan time.Duration, 1)}
		c.Lease = silent
		s := session(t, c, concurrency.WithTTL(3))
		survives(t, s, 3)
		require.Equal(t, 3*time.Second, <-silent.lasted)
	}))
}

// silentOnce never answers the first renewal, and records how long the client waits for it.
type silentOnce struct {
	clientv3.Lease

	asked  atomic.Bool
	lasted chan time.Duration
}

// KeepAliveOnce renews.
func (s *silentOnce) KeepAliveOnce(ctx context.Context, id clientv3.LeaseID) (*clientv3.LeaseKeepAliveResponse, error) {
	if s.asked.Swap(true) {
		return s.Lease.KeepAliveOnce(ctx, id)
	}
	began := time.Now()
	<-ctx.Done()
	s.lasted <- time.Since(began)
	return nil, ctx.Err()
}

// Many sessions of one client, on a server that others use too.
func TestManySessions(t *testing.T) {
	t.Parallel()
	own := etcdtest.New(t)
	all := sessions(t, own.Client(t), 300, concurrency.WithTTL(6))
	survives(t, all[0], 2)
	for _, s := range all {
		require.NoError(t, s.Ctx().Err())
	}
}

// Where the margin leaves next to nothing of the TTL, no renewal comes in time.
func TestAMarginThatLeavesNothingFloodsNobody(t *testing.T) {
	all := &streams{}
	virtual.Run(t, virtual.Options{Trace: all.note}, func(b *virtual.Bubble) {
		t, c, n := remote(b)
		n.SetRoundTrip(virtual.RoundTrip{Min: 2 * time.Millisecond, Max: 2 * time.Millisecond})
		_, err := concurrency.NewSession(c, concurrency.WithTTL(10), concurrency.WithSafetyMargin(10*time.Second-time.Microsecond))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Less(t, all.asked.Load(), int64(10*4*3+3))
	})
}

// sightings are the times at which renewals came past, by their leases.
type sightings struct {
	mu sync.Mutex // guards of
	of map[clientv3.LeaseID][]time.Time
}

func (s *sightings) saw(msg any) {
	req, ok := msg.(*pb.LeaseKeepAliveRequest)
	if !ok {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.of == nil {
		s.of = map[clientv3.LeaseID][]time.Time{}
	}
	id := clientv3.LeaseID(req.ID)
	s.of[id] = append(s.of[id], time.Now())
}

// last is when the last renewal of the lease came past, and how many did.
func (s *sightings) last(id clientv3.LeaseID) (at time.Time, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n = len(s.of[id]); n > 0 {
		at = s.of[id][n-1]
	}
	return at, n
}

// seenStream reports the messages of a stream that a client sends or a server receives.
type seenStream struct {
	grpc.ClientStream
	saw func(any)
}

func (s *seenStream) SendMsg(msg any) error {
	s.saw(msg)
	return s.ClientStream.SendMsg(msg)
}

type servedStream struct {
	grpc.ServerStream
	saw func(any)
}

func (s *servedStream) RecvMsg(msg any) error {
	err := s.ServerStream.RecvMsg(msg)
	if err == nil {
		s.saw(msg)
	}
	return err
}

// sent sees what a client sends.
func (s *sightings) sent() grpc.DialOption {
	return grpc.WithChainStreamInterceptor(func(
		ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string,
		open grpc.Streamer, opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		stream, err := open(ctx, desc, conn, method, opts...)
		if err != nil {
			return nil, err
		}
		return &seenStream{stream, s.saw}, nil
	})
}

// received sees what a server receives.
func (s *sightings) received() grpc.ServerOption {
	return grpc.ChainStreamInterceptor(func(
		srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler,
	) error {
		return handle(srv, &servedStream{stream, s.saw})
	})
}

// distant is a session whose client reaches the server through etcd's gRPC proxy, and the
// holder of a lock for which a rival waits beside the proxy. Two links lie between proxy
// and server, one after the other, so that each direction can be held by itself.
type distant struct {
	answers, requests *fault.Proxy
	session           *concurrency.Session
	rival             *etcdtest.Call
	ended             *etcdtest.Call // returns when the session has ended
	rivalIn, end      time.Time      // when they did; to be read after they have returned
	sent              *sightings
	received          *sightings
}

// origin is a server that reports when it receives renewals.
type origin struct {
	cluster  *etcdtest.Cluster
	received sightings
}

func newOrigin(t *testing.T) *origin {
	f := &origin{}
	f.cluster = etcdtest.New(t, etcdtest.Config(func(_ int, cfg *embed.Config) {
		cfg.GRPCAdditionalServerOptions = append(cfg.GRPCAdditionalServerOptions, f.received.received())
	}))
	return f
}

func link(t *testing.T, to string) *fault.Proxy {
	t.Helper()
	p, err := fault.NewProxy(to)
	require.NoError(t, err)
	t.Cleanup(p.Close)
	return p
}

// open opens a session through a proxy of its own.
func (f *origin) open(t *testing.T, opts ...concurrency.SessionOption) *distant {
	t.Helper()
	p := &distant{sent: &sightings{}, received: &f.received}
	p.requests = link(t, f.cluster.Endpoint(0))
	p.answers = link(t, p.requests.Endpoint())
	config := etcdtest.ClientConfig(etcdtest.GRPCProxy(t, p.answers.Endpoint()))
	config.DialOptions = append(config.DialOptions, p.sent.sent())
	client, err := clientv3.New(config)
	require.NoError(t, err)
	t.Cleanup(func() { client.Close() })
	p.session, err = concurrency.NewSession(client, opts...)
	require.NoError(t, err)
	p.ended = etcdtest.Go(func() error {
		<-p.session.Done()
		p.end = time.Now()
		return nil
	})
	return p
}

// holder opens a session, takes a lock and lets a rival wait.
func (f *origin) holder(t *testing.T, opts ...concurrency.SessionOption) *distant {
	t.Helper()
	p := f.open(t, opts...)
	name := prefix(t)
	require.NoError(t, concurrency.NewMutex(p.session, name).Lock(t.Context()))

	outside := f.cluster.Client(t)
	m := concurrency.NewMutex(session(t, outside), name)
	ctx := t.Context()
	p.rival = etcdtest.Go(func() error {
		err := m.Lock(ctx)
		p.rivalIn = time.Now()
		return err
	})
	etcdtest.WaitKeys(t, outside, name+"/", 2)
	return p
}

// renewed waits until n more renewals have come to the server and returns the time of the
// last of them.
func (d *distant) renewed(t *testing.T, n int) time.Time {
	t.Helper()
	_, before := d.received.last(d.session.Lease())
	var at time.Time
	etcdtest.Eventually(t, func() bool {
		var now int
		at, now = d.received.last(d.session.Lease())
		return now >= before+n
	}, "%d renewals", n)
	return at
}

// An answer of the proxy may be the answer to a renewal that the proxy had sent of itself,
// before it was asked. The deadline, which counts from the asking, is then late by what
// the answer took from the server to the proxy. See RELIABILITY.md, "etcd's gRPC proxy".
func TestDeadlineBehindAGRPCProxy(t *testing.T) {
	t.Parallel()
	if !server(t).Embedded() { // only those can be configured
		return
	}
	const ttl = 6 * time.Second
	f := newOrigin(t)
	t.Run("is late by what the answer took from the server to the proxy", func(t *testing.T) {
		t.Parallel()
		d := f.holder(t, concurrency.WithTTL(int(ttl/time.Second)))
		renewed, answered := d.lateAnswer(t, 500*time.Millisecond, ttl)
		late := d.session.Deadline().Sub(renewed.Add(ttl))
		require.Greater(t, late, 400*time.Millisecond)
		require.LessOrEqual(t, late, time.Since(renewed))
		_, overlap := d.verdict(t, ttl)
		t.Logf("the answer took %v: the deadline is late by %v, and the end was after the rival's coming by %v",
			round(answered.Sub(renewed)), round(late), round(overlap))
	})
	t.Run("is in time with a margin of as much", func(t *testing.T) {
		t.Parallel()
		const margin = 2 * time.Second
		d := f.holder(t, concurrency.WithTTL(int(ttl/time.Second)), concurrency.WithSafetyMargin(margin))
		d.lateAnswer(t, 500*time.Millisecond, margin)
		late, overlap := d.verdict(t, ttl)
		require.Negative(t, late)
		require.Negative(t, overlap)
	})
	// The proxy answers when it renews by itself: every third of the TTL, and not before.
	t.Run("passes with no fault where a margin leaves less than the proxy's answers take", func(t *testing.T) {
		t.Parallel()
		d := f.open(t, concurrency.WithTTL(int(ttl/time.Second)), concurrency.WithSafetyMargin(2*ttl/3))
		require.NoError(t, d.ended.Wait(t))
		require.ErrorIs(t, context.Cause(d.session.Ctx()), concurrency.ErrSessionExpired)
		require.True(t, lives(t, f.cluster.Client(t), d.session.Lease()))
	})
}

// lateAnswer holds back one answer from the server until the session has asked for it, more
// than least after the server has received the renewal, and less than most. No other renewal
// reaches the server afterwards. It returns when the server received the renewal, and when
// the answer was let through.
func (d *distant) lateAnswer(t *testing.T, least, most time.Duration) (renewed, answered time.Time) {
	t.Helper()
	const (
		arrival = 100 * time.Millisecond // of the request at the proxy: what is asked later is not answered
		reserve = 500 * time.Millisecond // within which an answer is sure to be in time
	)
	for asked := false; !asked; {
		d.renewed(t, 1)
		d.answers.StallDown()
		d.renewed(t, 1)
		d.requests.StallUp()
		// Whether the session asks before it ends depends on how its renewals and the
		// proxy's lie. It does for one of the next renewals, if not for this one.
		etcdtest.Eventually(t, func() bool {
			renewed, _ = d.received.last(d.session.Lease())
			at, _ := d.sent.last(d.session.Lease())
			asked = at.Sub(renewed) > least && time.Since(at) > arrival
			return asked || time.Until(d.session.Deadline()) < reserve || time.Since(renewed) > most-reserve
		}, "the session asks")
		before := d.session.Deadline()
		answered = time.Now()
		if !asked {
			d.requests.Resume()
		}
		d.answers.Resume()
		etcdtest.Eventually(t, func() bool { return d.session.Deadline().After(before) }, "an answer")
	}
	require.Less(t, answered.Sub(renewed), most)
	return renewed, answered
}

// This measures how late a session ends whose proxy is cut off from the server at a random
// moment. "make proxied" prints the table; TRIALS is the number of each kind.
func TestCutOffsBehindAGRPCProxy(t *testing.T) {
	t.Parallel()
	if !server(t).Embedded() { // only those can be configured
		return
	}
	const (
		ttl   = 5 * time.Second
		batch = 4 // of each kind at the same time, so that the machine can run them
	)
	trials := 2
	if n, err := strconv.Atoi(os.Getenv("TRIALS")); err == nil && n > 0 {
		trials = n
	}
	f := newOrigin(t)
	for _, kind := range []cutKind{
		{how: "both directions"},
		{how: "both directions, round trip of 200 ms", delay: 50 * time.Millisecond},
		{how: "answers for up to 1.5 s, then both", answers: ttl / 2},
		{how: "answers for up to 1.5 s, requests in the last second of it, then both", answers: ttl / 2, requests: time.Second},
	} {
		t.Run(kind.how, func(t *testing.T) {
			t.Parallel()
			var late, overlap []time.Duration
			for len(late) < trials {
				t.Run("together", func(t *testing.T) { // so that what they used is closed
					l, o := f.cutOffs(t, kind, ttl, min(batch, trials-len(late)))
					late, overlap = append(late, l...), append(overlap, o...)
				})
			}
			overlaps := 0
			for _, o := range overlap {
				if o > 0 {
					overlaps++
				}
			}
			t.Logf("| %s | %d | %v | %d | %v |",
				kind.how, len(late), round(slices.Max(late)), overlaps, round(slices.Max(overlap)))
			require.Less(t, slices.Max(late), ttl)
		})
	}
}

func round(d time.Duration) time.Duration { return d.Round(time.Millisecond) }

// cutKind is a way in which a proxy loses its server: the answers stop at a random moment
// and come after a random time, and no request passes from a random moment in between.
type cutKind struct {
	how               string
	delay             time.Duration // of each of the two links, each way
	answers, requests time.Duration // for how long before the end at most
}

// cutOffs are n at the same time.
func (f *origin) cutOffs(t *testing.T, kind cutKind, ttl time.Duration, n int) (late, overlap []time.Duration) {
	t.Helper()
	calls, holders := make([]*etcdtest.Call, n), make([]*distant, n)
	for i := range n {
		d := f.holder(t, concurrency.WithTTL(int(ttl/time.Second)))
		d.answers.Delay(kind.delay)
		d.requests.Delay(kind.delay)
		calls[i], holders[i] = etcdtest.Go(func() error { return d.cut(kind, ttl) }), d
	}
	for i, call := range calls {
		require.NoError(t, call.Wait(t))
		l, o := holders[i].verdict(t, ttl)
		late, overlap = append(late, l), append(overlap, o)
	}
	return late, overlap
}

// cut lets some renewals pass and cuts the proxy off. Nothing is to be waited for here but
// the moments, which are drawn.
func (d *distant) cut(kind cutKind, ttl time.Duration) error {
	begin := ttl + rand.N(ttl/3)
	end := begin
	if kind.answers > 0 {
		end += rand.N(kind.answers)
	}
	lost := end
	if kind.requests > 0 {
		lost = max(begin, end-rand.N(kind.requests))
	}
	start := time.Now()
	at := func(moment time.Duration) { <-time.After(time.Until(start.Add(moment))) }
	at(begin)
	d.answers.StallDown()
	at(lost)
	d.requests.StallUp()
	at(end)
	if kind.answers > 0 {
		d.answers.Resume()
	}
	return d.rival.Err()
}

// verdict is how long after the time at which the lease may have expired the session's
// deadline is, and how long after the rival's coming its end. Both are negative where all
// is well.
func (d *distant) verdict(t *testing.T, ttl time.Duration) (late, overlap time.Duration) {
	t.Helper()
	require.NoError(t, d.ended.Wait(t))
	renewed, _ := d.received.last(d.session.Lease())
	late = d.session.Deadline().Sub(renewed.Add(ttl))
	require.NoError(t, d.rival.Wait(t))
	return late, d.end.Sub(d.rivalIn)
}
