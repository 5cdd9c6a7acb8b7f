package api_test

import (
	"context"
	"math"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/connectivity"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestNewSession_NamesTheServersThatDoNotAnswer(t *testing.T) {
	t.Parallel()
	silent, err := net.Listen("tcp", "127.0.0.1:0") // accepts, and never answers
	require.NoError(t, err)
	defer silent.Close()
	// The local port of a connection refuses others. A closed listener's might go to another test.
	conn, err := net.Dial("tcp", silent.Addr().String())
	require.NoError(t, err)
	defer conn.Close()
	for endpoint, state := range map[string]connectivity.State{
		silent.Addr().String(): connectivity.Connecting, conn.LocalAddr().String(): connectivity.TransientFailure,
	} {
		c := etcdtest.Dial(t, endpoint)
		c.ActiveConnection().Connect()
		etcdtest.Eventually(t, func() bool { return c.ActiveConnection().GetState() == state }, "%v", state)
		err := whyNewSessionWaits(t, c, concurrency.WithTTL(1))
		require.ErrorContains(t, err, "concurrency: NewSession: no server of ["+endpoint+"] (connection "+state.String()+")")
		require.ErrorContains(t, err, "granted a lease within 1s")
	}
}

func TestNewSession_IsOneCall(t *testing.T) {
	t.Parallel()
	c, f := interceptedClient(t)
	session(t, c)
	require.Equal(t, "Grant 1", f.String())
}

func TestNewSession_OnAClientThatIsClosedMeanwhile(t *testing.T) {
	t.Parallel()
	p := proxy(t, server(t))
	p.Stall()
	c, f := intercepted(t, p.Endpoint())
	sent := f.Hold(fault.Grant, 1)
	call := etcdtest.Go(func() error {
		_, err := concurrency.NewSession(c, concurrency.WithContext(t.Context()))
		return err
	})
	requireClosed(t, sent.Reached(), "asked for a lease")
	sent.Open()
	c.Close()
	require.Equal(t, context.Canceled, call.Wait(t))
}

func TestNewSession_OnALeaseThatCannotExistHasEnded(t *testing.T) {
	t.Parallel()
	ctx, name := t.Context(), prefix(t)
	c, f := interceptedClient(t)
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

func TestNewSession_RefusesOptionsOfRunLeader(t *testing.T) {
	t.Parallel()
	_, err := concurrency.NewSession(client(t), concurrency.WithLeaders(func(concurrency.Leader) {}))
	require.ErrorContains(t, err, "WithLeaders")
}

func TestNewSession_PanicsIfAnOptionIsNil(t *testing.T) {
	t.Parallel()
	c := client(t)
	require.PanicsWithValue(t, "concurrency: NewSession: nil option", func() {
		concurrency.NewSession(c, concurrency.WithTTL(5), nil)
	})
}

func TestNewSession_PanicsIfTheClientIsNil(t *testing.T) {
	t.Parallel()
	require.PanicsWithValue(t, "concurrency: NewSession: nil client", func() {
		concurrency.NewSession(nil)
	})
}

// What counts all leases has a server of its own.
func TestNewSession_ThatFailsLeavesNoLease(t *testing.T) {
	testsize.Large(t)
	t.Parallel()
	own := etcdtest.New(t)
	c := own.Client(t)

	t.Run("without an answer it expires by itself", func(t *testing.T) {
		f := fault.Wrap(c) // with an ordinary client, the grant would be retried
		defer f.Unwrap()
		f.LoseAnswer(fault.Grant, 1, nil)
		_, err := concurrency.NewSession(c, concurrency.WithTTL(shortTTL))
		require.Equal(t, fault.ErrLostAnswer, err)
		etcdtest.WaitLeases(t, c, 0)
	})
	t.Run("and for a refused one none is left", func(t *testing.T) {
		_, err := concurrency.NewSession(c, concurrency.WithTTL(math.MaxInt))
		require.Error(t, err)
		etcdtest.WaitLeases(t, c, 0)
	})
}

// One of two members answers nothing on an open connection.
func TestNewSession_WithUnresponsiveMember(t *testing.T) {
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

// A grant that an unresponsive member applies late must not revive a lease that has ended.
func TestNewSession_LateGrantRevivesNoLease(t *testing.T) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, n := remote(b)
		others, _ := b.Client("others")
		ctx := context.Background()
		for i := range 8 {
			for range i % 2 { // so that the grants begin with either member
				_, err := c.Get(ctx, "key")
				require.NoError(t, err)
			}
			n.Silence(15 * time.Second)
			s, err := concurrency.NewSession(c, concurrency.WithTTL(3))
			require.NoError(t, err)
			s.Orphan()
			b.Sleep(10 * time.Second)
			require.False(t, lives(t, others, s.Lease()))
			require.Equal(t, rpctypes.ErrLeaseNotFound, concurrency.NewMutex(s, "lock").Lock(ctx))
			b.Sleep(5 * time.Second)
			require.False(t, lives(t, others, s.Lease()))
		}
	})
}

// Nobody could ever release the locks that the lease has, or stop its renewals.
func TestNewSession_ThatFailsLetsAGivenLeaseExpire(t *testing.T) {
	t.Parallel()
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		id := granted(t, l.outside, 10)
		l.deny(fault.Txn)
		_, err := concurrency.NewSession(l.client, concurrency.WithLease(id))
		require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)

		time.Sleep(15 * time.Second)
		require.False(t, lives(t, l.outside, id))
	})
}
