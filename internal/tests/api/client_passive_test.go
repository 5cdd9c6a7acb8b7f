package api_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
)

func TestPassive_BusyLocksSaysOnceWhyItCannotBatch(t *testing.T) {
	t.Parallel()
	const value = "a-secret"
	seen, unseen := (*service).seenProcess, (*service).unseenProcess
	for name, c := range map[string]struct {
		open    func(*service) *process
		calls   int
		header  string
		reason  string // "" if there is no warning
		headers []any
	}{
		"an interceptor":   {seen, burst, "x-request-id", "concurrency.Passive", nil},
		"a header":         {unseen, burst, "correlation-id", "gRPC metadata", []any{"correlation-id"}},
		"both":             {seen, burst, "user", "concurrency.Passive), and their contexts", []any{"user"}},
		"an exempt header": {unseen, burst, "x-request-id", "", nil},
		"few calls":        {seen, 4, "user", "", nil},
	} {
		t.Run(name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				p := c.open(s)
				warnings, locks := warningsOf(p.client), openLocks(t, p.client)
				ctx := metadata.AppendToOutgoingContext(clientv3.WithRequireLeader(t.Context()), c.header, value)
				for range 3 {
					together(c.calls, func(i int) { assert.NoError(t, locks.Do(ctx, fmt.Sprint("orders/", i), noWork)) })
				}

				if c.reason == "" {
					require.Empty(t, warnings())
					return
				}
				require.Len(t, warnings(), 1)
				w := warnings()[0]
				headers, _ := w.ContextMap()["headers"].([]any)
				require.Contains(t, w.Message, c.reason)
				require.Equal(t, c.headers, headers)
				require.NotContains(t, fmt.Sprint(w.Message, w.ContextMap()), value)
			})
		})
	}
}

func TestPassive_IsNotNeededForOptionsOfTheConnection(t *testing.T) {
	clientkind.NeedsSharing(t, "requests")
	t.Parallel()
	config := etcdtest.ClientConfig(etcdtest.New(t).Endpoints()...)
	config.DialOptions = []grpc.DialOption{
		grpc.WithBlock(), //nolint:staticcheck // programs still pass it
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: time.Minute}),
	}
	c, err := clientv3.New(config)
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	lockMany(t, c, "orders")
}

func TestPassive_NilOption(t *testing.T) {
	t.Parallel()
	require.PanicsWithValue(t, "concurrency: Passive: nil option", func() { concurrency.Passive(nil) })
}
