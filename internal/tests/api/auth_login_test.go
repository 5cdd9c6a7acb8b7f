package api_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

func TestLogin_IsSharedByTheCallsThatNeedIt(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct{ restart, wrapped bool }{
		"the token has expired":       {},
		"a restart":                   {restart: true},
		"a restart with a wrapped KV": {restart: true, wrapped: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cluster := authServer(t)
			restrictedClient(t, cluster, "locks/")
			cluster.Login("root", "secret")
			proxy := proxy(t, cluster)
			c, logins := countingLogins(t, proxy.Endpoint())
			if tc.wrapped {
				c.KV = struct{ clientv3.KV }{c.KV}
			}
			locks := concurrency.NewLocks(c)
			defer locks.Close(t.Context())
			s, err := locks.Session(t.Context())
			require.NoError(t, err)

			// Setting the same password voids the tokens, as a restart does.
			_, err = rootOf(t, cluster).UserChangePassword(t.Context(), "guest", "secret")
			require.NoError(t, err)
			logins.Store(0)
			proxy.Stall()
			if tc.restart {
				proxy.Sever()
				etcdtest.Eventually(t, func() bool { return c.ActiveConnection().GetState() == connectivity.TransientFailure }, "the outage")
			}
			var calls sync.WaitGroup
			for i := range 30 {
				ctx := metadata.AppendToOutgoingContext(t.Context(), "request", fmt.Sprint(i)) // so that it is not batched
				calls.Go(func() { assert.NoError(t, locks.Do(ctx, fmt.Sprint("locks/", i), noWork)) })
				calls.Go(func() { assert.NoError(t, concurrency.NewMutex(s, fmt.Sprint("locks/m", i)).TryLock(t.Context())) })
			}
			etcdtest.Settle()
			proxy.Heal()
			calls.Wait()
			// Streams log in by themselves, and a login is hedged if the machine stalls.
			require.LessOrEqual(t, logins.Load(), int64(10))
		})
	}
}

func TestLogin_ThatHasFailedIsSentAgain(t *testing.T) {
	t.Parallel()
	cluster := authServer(t)
	restrictedClient(t, cluster, "locks/")
	cluster.Login("root", "secret")

	var overloaded atomic.Bool
	cfg := etcdtest.ClientConfig(cluster.Endpoint(0))
	cfg.Username, cfg.Password = "guest", "secret"
	cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		if strings.HasSuffix(method, "/Authenticate") && overloaded.CompareAndSwap(true, false) {
			return rpctypes.ErrGRPCRequestTooManyRequests // which etcd's client does not retry
		}
		return invoke(ctx, method, req, reply, cc, opts...)
	}))
	c, _ := countingClient(t, cfg)

	// Setting the same password voids the token.
	_, err := rootOf(t, cluster).UserChangePassword(t.Context(), "guest", "secret")
	require.NoError(t, err)
	overloaded.Store(true)

	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	_, err = concurrency.NewSTM(c, func(stm concurrency.STM) error {
		stm.Get("locks/key")
		return nil
	}, concurrency.WithAbortContext(ctx))
	require.NoError(t, err)
	require.False(t, overloaded.Load(), "no login has failed")
}

func TestLogin_AuthenticationIsTurnedOffDuringAnOutage(t *testing.T) {
	t.Parallel()
	cluster := authServer(t)
	restrictedClient(t, cluster, "locks/")
	proxy := proxy(t, cluster)
	c, _ := countingLogins(t, proxy.Endpoint())

	proxy.Sever()
	etcdtest.Eventually(t, func() bool { return c.ActiveConnection().GetState() == connectivity.TransientFailure }, "the outage")
	_, err := rootOf(t, cluster).AuthDisable(t.Context())
	require.NoError(t, err)

	call := etcdtest.Go(func() error { _, err := concurrency.Inspect(t.Context(), c, "locks/a"); return err })
	etcdtest.RequireBlocked(t, call)
	proxy.Heal()
	require.NoError(t, call.Wait(t))
}

// countingLogins returns a client of the user that restrictedClient has created, and the number of its logins.
func countingLogins(t *testing.T, endpoint string) (*clientv3.Client, *atomic.Int64) {
	cfg := etcdtest.ClientConfig(endpoint)
	cfg.Username, cfg.Password = "guest", "secret"
	return countingClient(t, cfg)
}
