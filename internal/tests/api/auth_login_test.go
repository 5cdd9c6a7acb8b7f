package api_test

import (
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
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
