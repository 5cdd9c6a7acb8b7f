package api_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// throttled is a process behind a gateway that can refuse all reads and transactions of one user.
type throttled struct {
	*concurrency.Locks
	refused atomic.Pointer[refusal]
	lose    atomic.Bool // the response to the next join
}

type refusal struct {
	user string // "" is the client itself
	err  error
}

func newThrottled(s *service) *throttled {
	p := &throttled{}
	client, _ := s.Client("process", grpc.WithChainUnaryInterceptor(p.intercept))
	p.Locks = openLocks(s.T(), client)
	return p
}

func (p *throttled) throttle() {
	p.refused.Store(&refusal{"greedy", rpctypes.ErrGRPCRequestTooManyRequests})
}

func (p *throttled) intercept(
	ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	txn, isTxn := req.(*pb.TxnRequest)
	_, isRead := req.(*pb.RangeRequest)
	md, _ := metadata.FromOutgoingContext(ctx)
	if r := p.refused.Load(); r != nil && (isTxn || isRead) && append(md.Get("user"), "")[0] == r.user {
		return r.err
	}
	err := invoke(ctx, method, req, resp, cc, opts...)
	if isTxn && keysPut(txn) != nil && p.lose.Swap(false) {
		time.Sleep(time.Second)
		return rpctypes.ErrGRPCLeaderChanged
	}
	return err
}

// start begins a call of the user that has to wait.
func (p *throttled) start(t *testing.T, user string, opts ...concurrency.LockOption) (call *etcdtest.Call, giveUp func()) {
	ctx, cancel := context.WithCancel(asUser(t, user))
	call = etcdtest.Go(func() error { return p.Do(ctx, "lock", noWork, opts...) })
	etcdtest.Settle()
	return call, func() {
		cancel()
		require.ErrorIs(t, call.Wait(t), context.Canceled)
	}
}

func asUser(t *testing.T, user string) context.Context {
	return metadata.AppendToOutgoingContext(t.Context(), "user", user)
}

// Each case leaves a key to a call of a throttled user, who has to be out of the way soon.
func TestThrottled_BlocksNoOtherProcess(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(t *testing.T, s *service, p *throttled){
		"inherits a place": func(t *testing.T, s *service, p *throttled) {
			held := mustAcquire(t, s.Locks, "lock")
			p.throttle()
			_, giveUp := p.start(t, "modest")
			p.start(t, "greedy")
			giveUp()
			require.NoError(t, held.Release(t.Context()))
		},
		"is served while its credentials are checked": func(t *testing.T, s *service, p *throttled) {
			held := mustAcquire(t, s.Locks, "lock")
			p.throttle()
			_, giveUp := p.start(t, "modest")
			require.ErrorIs(t, p.Do(t.Context(), "lock", noWork, concurrency.MaxWait(0)), concurrency.ErrLocked)
			p.start(t, "greedy")
			giveUp()
			require.NoError(t, held.Release(t.Context()))
		},
		"inherits a join whose response is lost": func(t *testing.T, s *service, p *throttled) {
			held := mustAcquire(t, p.Locks, "lock")
			p.throttle()
			_, giveUp := p.start(t, "modest")
			p.start(t, "greedy")
			p.lose.Store(true)
			require.NoError(t, held.Release(t.Context()))
			etcdtest.WaitKeys(t, s.outside, "lock/", 1)
			giveUp()
		},
		"loses the response to its own join": func(t *testing.T, s *service, p *throttled) {
			p.lose.Store(true)
			p.start(t, "greedy")
			etcdtest.WaitKeys(t, s.outside, "lock/", 1)
			p.throttle()
		},
		"loses the response to a join in the background": func(t *testing.T, s *service, p *throttled) {
			held := mustAcquire(t, p.Locks, "lock")
			p.start(t, "greedy")
			p.lose.Store(true)
			require.NoError(t, held.Release(t.Context()))
			etcdtest.WaitKeys(t, s.outside, "lock/", 1)
			p.throttle()
		},
		"inherits a place after it was throttled before": func(t *testing.T, s *service, p *throttled) {
			p.throttle()
			earlier, _ := p.start(t, "greedy")
			time.Sleep(10 * time.Minute)
			p.refused.Store(nil)
			require.NoError(t, earlier.Wait(t))

			held := mustAcquire(t, s.Locks, "lock")
			p.throttle()
			_, giveUp := p.start(t, "modest")
			p.start(t, "greedy")
			giveUp()
			require.NoError(t, held.Release(t.Context()))
		},
		"has to read the queue": func(t *testing.T, s *service, p *throttled) {
			held := mustAcquire(t, s.Locks, "lock")
			p.start(t, "greedy", concurrency.Shared())
			p.throttle()
			require.NoError(t, held.Release(t.Context()))
		},
		"releases": func(t *testing.T, _ *service, p *throttled) {
			held := mustAcquire(t, p.Locks, "lock")
			p.throttle()
			require.NoError(t, held.Release(asUser(t, "greedy")))
		},
	} {
		t.Run(name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				prepare(t, s, newThrottled(s))
				require.NoError(t, s.Do(t.Context(), "lock", noWork, concurrency.MaxWait(15*time.Second)))
			})
		})
	}
}

func TestThrottled_WaitUsesMetadataIfTheClientIsDenied(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p, held := newThrottled(s), mustAcquire(t, s.Locks, "lock")
		p.refused.Store(&refusal{"", rpctypes.ErrGRPCPermissionDenied})
		reader, _ := p.start(t, "admin", concurrency.Shared())
		require.NoError(t, held.Release(t.Context()))
		require.NoError(t, reader.Wait(t))
	})
}
