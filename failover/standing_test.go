package failover_test

import (
	"context"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/perclient"
)

// The tests in this file are about the stream of renewals that a client with a password keeps open without a session.

func openBriefSession(t *testing.T, client *clientv3.Client) {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(30))
	require.NoError(t, err)
	require.NoError(t, session.Close())
	time.Sleep(time.Second) // the stream logs in
}

func copyOf(client *clientv3.Client) *clientv3.Client {
	return new(*client) //nolint:govet // programs do it, and earlier clients have no lock to copy
}

func TestStandingStream_ServesLaterSessions(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil, withPassword(t, c))
		for range 3 {
			openBriefSession(t, client)
			time.Sleep(2 * time.Minute)
			runtime.GC()
		}
		require.Equal(t, 1, c.count("LeaseKeepAlive"))
	})
}

func TestStandingStream_IsSharedByCopies(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil, withPassword(t, c))
		c.forget()
		for name, start := range services {
			for range 3 {
				tenant := copyOf(client)
				tenant.KV = namespace.NewKV(client.KV, "")
				tenant.Lease = namespace.NewLease(client.Lease, "")
				call := start(t, tenant)
				time.Sleep(time.Minute) // enough for renewals
				runtime.GC()
				require.NoError(t, call(t.Context()), name)
			}
		}

		require.Equal(t, 1, c.count("LeaseKeepAlive"))
		require.Equal(t, 1+c.count("Watch"), c.count("Authenticate"))
	})
}

func TestStandingStream_TellsEachCopyWhyItFails(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil, withPassword(t, c))
		openBriefSession(t, client)
		session, err := concurrency.NewSession(copyOf(client), concurrency.WithTTL(30))
		require.NoError(t, err)

		c.restartAll(func() { c.setAll(refusing(rpctypes.ErrGRPCNoLeader)) })
		time.Sleep(time.Until(session.Deadline()) - time.Second)
		require.ErrorContains(t, session.Health(), "no leader")
	})
}

func TestStandingStream_OutlastsTheCopyThatHasOpenedIt(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil, withPassword(t, c))
		tenant := copyOf(client)
		openBriefSession(t, tenant)
		other := c.clientWith(nil, withCredentials)
		require.NoError(t, other.Close())
		etcdtest.Settle()

		// A goroutine has read *tenant when the brief session ended. Only Wait orders that read before the write, a sleep doesn't.
		synctest.Wait()
		*tenant = *other //nolint:govet // see copyOf

		session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
		require.NoError(t, err)
		for _, m := range c.members {
			if m.count("LeaseKeepAlive") > 0 {
				m.set(frozen)
			}
		}
		time.Sleep(time.Minute)
		require.NoError(t, session.Ctx().Err())
	})
}

func TestStandingStream_OfACopyEndsWithItsOwnLeaseAPI(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil, withPassword(t, c))
		tenant := copyOf(client)
		tenant.Lease = clientv3.NewLease(client)
		openBriefSession(t, tenant)
		session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
		require.NoError(t, err)

		state := weak.Make(perclient.Of(tenant))
		require.NoError(t, tenant.Lease.Close())
		time.Sleep(time.Minute)
		runtime.GC()
		runtime.GC() // a sync.Pool keeps what it refers to for one more cycle
		require.Nil(t, state.Value())
		require.NoError(t, session.Ctx().Err())
		require.Equal(t, 2, c.count("LeaseKeepAlive"))
	})
}

func TestStandingStream_BriefSessionsKeepItsTokenAlive(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil, withPassword(t, c))
		openBriefSession(t, client)
		watch(t, client) // logs in, so requests have another token than the stream

		c.forget()
		for began := time.Now(); time.Since(began) < tokenLife; time.Sleep(time.Minute) {
			openBriefSession(t, client)
		}
		session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
		require.NoError(t, err)
		time.Sleep(time.Minute)

		require.NoError(t, session.Ctx().Err())
		require.Zero(t, c.count("Authenticate"))
	})
}

func TestStandingStream_GatewayThatEndsEachCostsFewLogins(t *testing.T) {
	endStream := func(any, grpc.ServerStream, *grpc.StreamServerInfo, grpc.StreamHandler) error {
		time.Sleep(100 * time.Millisecond)
		return status.Error(codes.Unavailable, "stream timeout")
	}
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil, withPassword(t, c))
		openBriefSession(t, client)

		c.forget()
		for range 60 {
			openBriefSession(t, client)
		}
		require.Equal(t, 6, c.count("Authenticate"), "one in each third of the TTL")
	}, grpc.ChainStreamInterceptor(endStream))
}

func TestStandingStream_BacksOffWhileLoginsFail(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		openBriefSession(t, c.clientWith(nil, withPassword(t, c)))
		c.restartAll(func() { c.setAll(refusing(rpctypes.ErrGRPCNoLeader)) })
		time.Sleep(5 * time.Minute)

		c.forget()
		time.Sleep(time.Minute)
		require.Equal(t, 6, c.count("Authenticate"), "one in each third of the TTL")
	})
}

func TestStandingStream_EndsWithTheLeaseAPI(t *testing.T) {
	var open atomic.Int64
	countOpen := func(service any, s grpc.ServerStream, _ *grpc.StreamServerInfo, serve grpc.StreamHandler) error {
		open.Add(1)
		context.AfterFunc(s.Context(), func() { open.Add(-1) })
		return serve(service, s)
	}
	inVirtualTime(t, func(t *testing.T, c *cluster) {
		client := c.clientWith(nil, withPassword(t, c))
		openBriefSession(t, client)
		require.EqualValues(t, 1, open.Load())

		require.NoError(t, client.Lease.Close())
		time.Sleep(time.Minute)
		require.Zero(t, open.Load())
	}, grpc.ChainStreamInterceptor(countOpen))
}
