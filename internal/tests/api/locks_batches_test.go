package api_test

import (
	"context"
	"slices"
	"strconv"
	"strings"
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

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// lockMany locks many names at once, again and again until calls have shared a request, if they may. Each name is
// checked under its lock. Names that begin with "denied" have to fail for lack of permission.
func lockMany(t *testing.T, c *clientv3.Client, prefixes ...string) {
	t.Helper()
	var tokens sync.Map
	var shared atomic.Bool
	locks := openLocks(t, c)
	etcdtest.Eventually(t, func() bool {
		var calls sync.WaitGroup
		for i := range 100 {
			calls.Go(func() {
				name := concurrency.Name(prefixes[i%len(prefixes)], strconv.Itoa(i))
				err := locks.Do(t.Context(), name, func(ctx context.Context, held *concurrency.Held) error {
					if _, seen := tokens.LoadOrStore(held.Token(), name); seen { // one request has put both keys
						shared.Store(true)
					}
					resp, err := c.Txn(ctx).If(held.IsOwner()).Commit()
					assert.True(t, err == nil && resp.Succeeded, err)
					return nil
				})
				if strings.HasPrefix(name, "denied") {
					assert.ErrorIs(t, err, rpctypes.ErrPermissionDenied)
				} else {
					assert.NoError(t, err)
				}
			})
		}
		calls.Wait()
		return shared.Load() == !clientkind.Intercepted()
	}, "calls share a request if they may")
	etcdtest.WaitKeys(t, c, prefixes[0]+"/", 0)
}

func TestLocks_BatchInNamespace(t *testing.T) {
	t.Parallel()
	c := etcdtest.New(t).Client(t)
	c.KV, c.Watcher = namespace.NewKV(c.KV, "app/"), namespace.NewWatcher(c.Watcher, "app/")
	lockMany(t, c, "orders")
}

func TestLocks_BatchBehindProxy(t *testing.T) {
	t.Parallel()
	lockMany(t, etcdtest.Dial(t, etcdtest.GRPCProxy(t, etcdtest.New(t).Endpoints()...)), "orders")
}

func TestLocks_BatchWithDeniedNames(t *testing.T) {
	t.Parallel()
	// A batch with a denied name fails, and its calls go alone. So such names are rare, or no token would show a batch.
	lockMany(t, restrictedClient(t, authServer(t), "orders/"), append(slices.Repeat([]string{"orders"}, 49), "denied")...)
}

func TestLocks_BatchWithLowLimit(t *testing.T) {
	t.Parallel()
	own := etcdtest.New(t, etcdtest.MaxTxnOps(3))
	lockMany(t, own.Client(t), "orders")
}

func TestLocks_BatchOnFullStore(t *testing.T) {
	t.Parallel()
	c := etcdtest.New(t).Client(t)
	locks := openLocks(t, c)
	var all []*concurrency.Held
	for i := range 50 {
		all = append(all, mustAcquire(t, locks, "old/"+strconv.Itoa(i)))
	}
	setNoSpaceAlarm(t, c, pb.AlarmRequest_ACTIVATE)
	var calls sync.WaitGroup
	for i, held := range all {
		calls.Go(func() { assert.NoError(t, held.Release(t.Context())) })
		calls.Go(func() { assert.ErrorIs(t, locks.Do(t.Context(), "new/"+strconv.Itoa(i), noWork), rpctypes.ErrNoSpace) })
	}
	calls.Wait()
	etcdtest.WaitKeys(t, c, "old/", 0)
}

// The retry of a join puts the key again, behind which others have queued meanwhile.
func TestLocks_RetriedJoinKeepsItsTicket(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		c, _, f := interceptedIn(s.Bubble, "intercepted")
		s.Locks = openLocks(t, c)
		join := f.HoldAnswer(fault.Txn, 1)
		defer join.Open()
		first := s.start("lock")
		second := startBlocked(t, t.Context(), concurrency.NewMutex(session(t, s.outside), "lock").Lock)
		require.NoError(t, first.Wait(t))
		require.NoError(t, second.Wait(t))
	})
}

// A hundred calls a second come one by one. Without batches, they need 200 requests a second.
func TestLocks_BatchesFormOnASlowServer(t *testing.T) {
	clientkind.NeedsSharing(t, "requests")
	for capacity, maxWait := range map[int]time.Duration{50: time.Second, 15: 5 * time.Second} {
		t.Run(strconv.Itoa(capacity), func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				s.Server().SetCapacity(capacity)
				together(600, func(i int) {
					time.Sleep(time.Duration(i) * 10 * time.Millisecond)
					assert.NoError(t, s.Do(t.Context(), strconv.Itoa(i), noWork, concurrency.MaxWait(maxWait)))
				})
			})
		})
	}
}
