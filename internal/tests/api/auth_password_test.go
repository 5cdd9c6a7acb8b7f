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

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// If the streams stay, only an audit tells the locks that the password is refused, and it may come shortly before a
// session's deadline. So the test needs virtual time: otherwise a busy machine could make the deadline the cause.
func TestChangedPassword_LoginsDoNotGrowWithLocksOrSessions(t *testing.T) {
	testsize.Large(t)
	t.Parallel()
	for name, change := range map[string]passwordChange{
		"the streams stay":          {early: 30},
		"the streams break":         {cut: true, early: 30},
		"a wrapped Watcher resumes": {cut: true, wrapped: true, early: 60},
	} {
		t.Run(name, func(t *testing.T) { virtual.Run(t, virtual.Options{}, change.check) })
	}
}

type passwordChange struct {
	cut, wrapped bool
	early        float64 // logins before the first refusal is known
}

func (change passwordChange) check(b *virtual.Bubble) {
	t, admin, _ := remote(b)
	require.NoError(t, etcdtest.EnableAuth(t.Context(), admin, "secret", etcdtest.Users{"guest": {"locks/"}}))
	root, _ := meteredClient(b, "root", "secret")

	cfg, cut := breakableConnectionTo(b, nil)
	cfg.Username, cfg.Password = "guest", "secret"
	c, logins := countingClient(t, cfg)
	if change.wrapped {
		c.Watcher = struct{ clientv3.Watcher }{c.Watcher}
	}

	const sessions, locksOfEach = 40, 3
	var all []*concurrency.Session
	var held []context.Context
	for i := range sessions {
		s := session(t, c, concurrency.WithTTL(shortTTL))
		all = append(all, s)
		for j := range locksOfEach {
			m := concurrency.NewMutex(s, fmt.Sprintf("locks/%d-%d", i, j))
			require.NoError(t, m.Lock(t.Context()))
			held = append(held, m.Ctx())
		}
	}
	time.Sleep(time.Second) // the locks are watched, and the pause after their first audit is over

	began := time.Now()
	_, err := root.UserChangePassword(t.Context(), "guest", "another")
	require.NoError(t, err)
	if change.cut {
		cut()
	}

	for _, ctx := range held {
		require.ErrorIs(t, cause(t, ctx), rpctypes.ErrAuthFailed)
	}
	var closing sync.WaitGroup
	for _, s := range all {
		closing.Go(func() { assert.Error(t, s.Close()) })
	}
	closing.Wait()
	require.Less(t, float64(logins.Load()), change.early+2*time.Since(began).Seconds())
}

// countingClient returns a client with the configuration, and the number of its logins.
func countingClient(t *testing.T, cfg clientv3.Config) (*clientv3.Client, *atomic.Int64) {
	logins := new(atomic.Int64)
	cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		if strings.HasSuffix(method, "/Authenticate") {
			logins.Add(1)
		}
		return invoke(ctx, method, req, reply, cc, opts...)
	}))
	c, err := clientv3.New(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	return c, logins
}
