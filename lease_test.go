package concurrency

import (
	"context"
	"math"
	"runtime"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/require"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// stopped is a lease of a session as it is in a process that was stopped: the deadline has
// passed, and no timer has run.
func stopped(t *testing.T) *lease {
	l := &lease{client: v3.NewCtxClient(t.Context()), sessionState: sessionState{done: make(chan struct{})}}
	l.ctx, l.end = context.WithCancelCause(t.Context())
	l.ctx = &clockContext{l.ctx, l.expire}
	l.lost, l.setLost = context.WithCancelCause(t.Context())
	l.clock.deadline = time.Now().Add(time.Hour)
	l.clock.start(l.expire)
	l.clock.deadline = time.Now().Add(-time.Second)
	return l
}

func TestSession_FirstUseOfASessionAfterItsDeadline(t *testing.T) {
	s, err := NewSession(etcdtest.New(t).Client(t))
	require.NoError(t, err)
	require.NoError(t, s.Ctx().Err())
	s.lease.clock.mu.Lock()
	s.lease.clock.deadline = time.Now().Add(-time.Second)
	s.lease.clock.mu.Unlock()
	require.Error(t, s.Ctx().Err())
	require.ErrorIs(t, context.Cause(s.Ctx()), ErrSessionExpired)
	s.Orphan()
}

func TestAHandleLooksAtTheClock(t *testing.T) {
	s, err := NewSession(etcdtest.New(t).Client(t))
	require.NoError(t, err)
	m := NewMutex(s, "lock")
	require.NoError(t, m.Lock(t.Context()))
	require.NotEmpty(t, m.Key())
	s.lease.clock.mu.Lock()
	s.lease.clock.deadline = time.Now().Add(-time.Second)
	s.lease.clock.mu.Unlock()
	require.Empty(t, m.Key())
}

func TestSession_DeadlineAfterARenewal(t *testing.T) {
	s, err := NewSession(etcdtest.New(t).Client(t))
	require.NoError(t, err)
	sent, ttl := time.Now().Add(-time.Second), time.Hour
	s.lease.answered(sent, ttl)
	require.Equal(t, sent.Add(ttl), s.Deadline(), "it counts from when the renewal was sent")
	s.lease.clock.mu.Lock()
	s.lease.clock.deadline = time.Now().Add(-time.Second)
	s.lease.clock.mu.Unlock()
	s.lease.answered(time.Now(), ttl)
	require.Equal(t, ErrDeadline, context.Cause(s.Ctx()), "an answer after the deadline comes too late")
}

func TestSession_LateTimerKeepsNothingAlive(t *testing.T) {
	t.Run("the first look of each kind says that the session has ended", func(t *testing.T) {
		for how, look := range map[string]func(l *lease) error{
			"Err":           func(l *lease) error { require.Error(t, l.ctx.Err()); return context.Cause(l.ctx) },
			"context.Cause": func(l *lease) error { return context.Cause(l.ctx) },
			"a key that is missed": func(l *lease) error {
				return queue{session: &Session{lease: l}}.lossCause()
			},
			"a server that says the lease is gone": func(l *lease) error { l.leaseNotFound(); return context.Cause(l.ctx) },
			"a call": func(l *lease) error {
				require.Equal(t, ErrSessionExpired, l.loss())
				return context.Cause(l.ctx)
			},
			"Done of the session": func(l *lease) error {
				s := Session{lease: l, done: l.done}
				select {
				case <-s.Done():
				default:
					require.Fail(t, "Done is open")
				}
				return context.Cause(l.ctx)
			},
		} {
			l := stopped(t)
			require.Equal(t, ErrDeadline, look(l), how)
			require.Error(t, l.lost.Err(), how)
			select {
			case <-l.ctx.Done():
			default:
				require.Fail(t, "the look has not closed Done", how)
			}
		}
	})
	t.Run("an answer that comes after the deadline revives nothing", func(t *testing.T) {
		l := stopped(t)
		l.answered(time.Now(), time.Hour)
		require.Equal(t, ErrSessionExpired, l.loss())
		l.answered(time.Now(), time.Hour)
		require.Equal(t, ErrSessionExpired, l.loss())
	})
}

// granting grants leases, and does nothing else.
type granting struct {
	v3.Lease
	granted v3.LeaseID
}

func (g *granting) Grant(_ context.Context, ttl int64) (*v3.LeaseGrantResponse, error) {
	g.granted++
	return &v3.LeaseGrantResponse{ID: g.granted, TTL: ttl}, nil
}

// etcd's own services open a session for each call, on a client that lives as long as the
// server does, orphan it and forget it.
func TestSession_ClientForgetsOrphanedSessions(t *testing.T) {
	client := v3.NewCtxClient(t.Context())
	client.Lease = &granting{}
	open := func(n int) {
		for range n {
			s, err := NewSession(client)
			require.NoError(t, err)
			s.Orphan()
			s.lease.use()
			s.lease.unuse()
		}
	}
	const n = 10_000
	open(n) // the registry of what a client shares has its size then
	before := etcdtest.Heap()
	open(n)
	require.Less(t, (etcdtest.Heap()-before)/n, int64(50), "bytes for each")
}

// idle waits until the client of an orphaned session has forgotten it.
func idle(s *Session) {
	for used := true; used; {
		runtime.Gosched()
		s.lease.mu.Lock()
		used = s.lease.users > 0
		s.lease.mu.Unlock()
	}
}

func TestSession_ClientCloseCancelsWorkOfOrphan(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	client := v3.NewCtxClient(ctx)
	client.Lease = &granting{}
	s, err := NewSession(client)
	require.NoError(t, err)
	s.Orphan()
	idle(s)
	require.NoError(t, s.lease.lost.Err())
	s.lease.use()
	defer s.lease.unuse()
	cancel()
	<-s.lease.lost.Done()
	require.Equal(t, context.Canceled, s.lease.loss())
}

func TestSession_ReleaseOfAnOrphanEndsWithItsClient(t *testing.T) {
	client := etcdtest.New(t).Client(t)
	faults := fault.Wrap(client)
	t.Cleanup(faults.Clear)
	s, err := NewSession(client)
	require.NoError(t, err)
	m := NewMutex(s, "lock")
	require.NoError(t, m.Lock(t.Context()))
	s.Orphan()
	idle(s)
	deletion := faults.Hold(fault.Txn, 1)
	call := etcdtest.Go(func() error { return m.Unlock(t.Context()) })
	<-deletion.Reached()
	_ = client.Close() // what it says of the wrapped client is not the matter
	require.Equal(t, context.Canceled, call.Wait(t))
}

// The end of a client comes to its sessions on a goroutine, which may be late.
func TestSession_FirstLookAfterTheEndOfTheClient(t *testing.T) {
	for range 200 {
		ctx, cancel := context.WithCancel(t.Context())
		client := v3.NewCtxClient(ctx)
		client.Lease = &granting{}
		s, err := NewSession(client)
		require.NoError(t, err)
		require.NoError(t, s.Ctx().Err())
		cancel()
		require.Error(t, s.Ctx().Err())
		require.Equal(t, ErrClientClosed, context.Cause(s.Ctx()))
		<-s.Done()
	}
}

// Programs compare contexts, and keep things by them.
func TestSession_ContextsCanBeCompared(t *testing.T) {
	l := stopped(t)
	s := Session{ctx: l.ctx, lease: l}
	require.True(t, s.Ctx() == s.Ctx())
	require.Contains(t, map[context.Context]bool{s.Ctx(): true}, s.Ctx())
}

// etcd's lock service opens a session for each call and forgets it. Another call, whose join has no
// answer, finds the key by which the first one holds.
func TestSession_CleanUpLeavesTheLockOfAnEarlierCallAlone(t *testing.T) {
	client, ctx := etcdtest.New(t).Client(t), t.Context()
	f := fault.Wrap(client)
	lease, err := client.Grant(ctx, 60)
	require.NoError(t, err)
	call := func() *Mutex {
		s, err := NewSession(client, WithLease(lease.ID))
		require.NoError(t, err)
		s.Orphan()
		return NewMutex(s, "lock")
	}
	token, known := func() (int64, weak.Pointer[slots]) {
		m := call()
		require.NoError(t, m.Lock(ctx))
		return m.Rev(), weak.Make(m.queue.slots())
	}()
	etcdtest.Eventually(t, func() bool {
		runtime.GC()
		return known.Value() == nil
	}, "what the first call knew is forgotten")
	second := call()
	join := f.HoldAnswer(fault.Txn, 1)
	short, cancel := context.WithCancel(ctx)
	lock := etcdtest.Go(func() error { return second.Lock(short) })
	<-join.Reached()
	cancel()
	require.Equal(t, context.Canceled, lock.Wait(t))
	looks := f.Count(fault.Get)
	etcdtest.Eventually(t, func() bool { return f.Count(fault.Get) > looks }, "the clean-up has looked")
	keys := etcdtest.Keys(t, client, "lock/")
	require.Len(t, keys, 1)
	require.Equal(t, token, keys[0].CreateRevision)
	_, err = client.Revoke(ctx, lease.ID)
	require.NoError(t, err)
}

// The deadline is the latest of what all answers prove.
func TestSession_DeadlineOfAClock(t *testing.T) {
	begun := time.Now()
	c := &clock{ttl: 30 * time.Second, margin: time.Second, deadline: begun.Add(29 * time.Second)}
	sent := func(s time.Duration) time.Time { return begun.Add(s * time.Second) }
	c.extend(sent(10), c.ttl)
	require.Equal(t, sent(39), c.until(), "from the sending, less the margin")
	c.extend(sent(5), c.ttl)
	require.Equal(t, sent(39), c.until(), "the answer to an older one comes later")
	c.extend(sent(20), 2*time.Second)
	require.Equal(t, sent(39), c.until(), "etcd's proxy may answer with what is left")
	c.extend(sent(20), c.ttl)
	require.Equal(t, sent(49), c.until())
	require.Equal(t, 30*time.Second, c.ttl, "that of the grant")
	c.stop()
	c.extend(sent(30), c.ttl)
	require.Equal(t, sent(49), c.until(), "the session has ended")
}

func TestSession_NewSessionRefusesOptionsOfRunLeader(t *testing.T) {
	_, err := NewSession(v3.NewCtxClient(t.Context()), func(o *sessionOptions) { o.leaders = func(Leader) {} })
	require.ErrorContains(t, err, "WithLeaders")
}

// deposed answers as a member that loses the leadership while it is asked, and that lags behind.
type deposed struct{ v3.Lease }

func (d deposed) TimeToLive(ctx context.Context, id v3.LeaseID, opts ...v3.LeaseOption) (*v3.LeaseTimeToLiveResponse, error) {
	resp, err := d.Lease.TimeToLive(ctx, id, opts...)
	if err == nil {
		resp.TTL, resp.Revision = math.MaxInt64/int64(time.Second), 1
	}
	return resp, err
}

func TestSession_AnswerAboutALeaseDuringAnElection(t *testing.T) {
	c := etcdtest.New(t).Client(t)
	lease, err := c.Grant(t.Context(), 5)
	require.NoError(t, err)
	put, err := c.Put(t.Context(), "key", "", v3.WithLease(lease.ID))
	require.NoError(t, err)
	c.Lease = deposed{c.Lease}
	s, err := NewSession(c, WithLease(lease.ID))
	require.NoError(t, err)
	defer s.Orphan()
	require.WithinRange(t, s.Deadline(), time.Now(), time.Now().Add(5*time.Second))
	require.Equal(t, put.Header.Revision, s.lease.since)
}
