package api_test

import (
	"context"
	"fmt"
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

	admitsJoins bool // even those of the refused user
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
	isJoin := isTxn && keysPut(txn) != nil
	admitted := isJoin && p.admitsJoins
	if r := p.refused.Load(); r != nil && (isTxn || isRead) && !admitted && append(md.Get("user"), "")[0] == r.user {
		return r.err
	}
	err := invoke(ctx, method, req, resp, cc, opts...)
	if isJoin && p.lose.Swap(false) {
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

// In each case a key might be left to a call of a throttled user, and has to be out of the way soon.
func TestThrottled_BlocksNoOtherProcess(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(t *testing.T, s *service, p *throttled){
		"follows a call that gives up": func(t *testing.T, s *service, p *throttled) {
			held := mustAcquire(t, s.Locks, "lock")
			p.throttle()
			_, giveUp := p.start(t, "modest")
			p.start(t, "greedy")
			giveUp()
			require.NoError(t, held.Release(t.Context()))
		},
		"follows a join whose response is lost": func(t *testing.T, s *service, p *throttled) {
			held := mustAcquire(t, p.Locks, "lock")
			p.throttle()
			_, giveUp := p.start(t, "modest")
			p.start(t, "greedy")
			p.lose.Store(true)
			require.NoError(t, held.Release(t.Context()))
			etcdtest.WaitKeys(t, s.outside, "lock/", 1)
			giveUp()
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

// The key of the throttled user can't be read, but the keys of other calls are still looked for.
func TestThrottled_HoldsUpNoSearchForALateJoin(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := newThrottled(s)
		p.admitsJoins = true
		p.throttle()
		loseJoin := func(user, name string) {
			ctx, cancel := context.WithTimeout(asUser(t, user), 500*time.Millisecond)
			defer cancel()
			p.lose.Store(true)
			require.Error(t, p.Do(ctx, name, noWork))
		}
		for i := range 8 {
			loseJoin("greedy", fmt.Sprint("greedy-", i))
		}
		loseJoin("modest", "lock")
		require.NoError(t, s.Do(t.Context(), "lock", noWork, concurrency.MaxWait(30*time.Second)))

		p.refused.Store(nil)
		s.Sleep(time.Minute)
		require.Empty(t, etcdtest.Keys(t, s.outside, "greedy-"))
	})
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
