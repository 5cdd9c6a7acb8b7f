package retry

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// sent notes when the calls of a test were sent, and how many of them are under way.
type sent struct {
	mu      sync.Mutex
	began   time.Time
	at      []time.Duration
	running int
}

// call returns the number of the call, from one on, and what is to be called at its end.
func (s *sent) call() (n int, end func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.at = append(s.at, time.Since(s.began))
	s.running++
	return len(s.at), func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.running--
	}
}

// A third of the failover timeout twice, then intervals that double up to the failover timeout, two calls each time. Each
// interval is up to a tenth shorter at random. The first call is not called off: its answer is as good.
func TestCall_HedgingSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &sent{began: time.Now()}
		answer, err := Call(t.Context(), newPolicy(6*time.Second), func(ctx context.Context) (int, error) {
			n, end := s.call()
			defer end()
			if n == 1 {
				Sleep(ctx, 21*time.Second) // before the sixth interval is over
				return n, ctx.Err()
			}
			<-ctx.Done()
			return n, ctx.Err()
		})
		require.NoError(t, err)
		require.Equal(t, 1, answer)
		require.Len(t, s.at, 11)
		require.Zero(t, s.at[0])
		for i, interval := range []time.Duration{2, 2, 4, 6, 6} {
			interval *= time.Second
			before, calls := s.at[2*i], s.at[2*i+1:2*i+3]
			require.Len(t, slices.Compact(slices.Clone(calls)), 1, "two calls at once")
			require.LessOrEqual(t, calls[0]-before, interval)
			require.GreaterOrEqual(t, calls[0]-before, interval*9/10)
		}
	})
}

// Calls that begin together and are silent are not repeated in the same instant, because no calls of
// another are to come between those of one.
func TestCall_HedgesAreSpread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &sent{began: time.Now()}
		var calls sync.WaitGroup
		for range 20 {
			calls.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
				defer cancel()
				_, err := Call(ctx, newPolicy(6*time.Second), func(ctx context.Context) (int, error) {
					n, end := s.call()
					defer end()
					<-ctx.Done()
					return n, ctx.Err()
				})
				require.ErrorIs(t, err, context.DeadlineExceeded)
			})
		}
		calls.Wait()
		require.Len(t, s.at, 3*20)
		for calls := range slices.Chunk(s.at[20:], 2) {
			require.Len(t, slices.Compact(slices.Clone(calls)), 1)
		}
		require.Len(t, slices.Compact(s.at[20:]), 20)
	})
}

// A call that returns a transient error is repeated. Nothing is sent beside it while calls return.
func TestCall_NoHedgeWhileRetrying(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &sent{began: time.Now()}
		_, err := Call(t.Context(), newPolicy(6*time.Second), func(ctx context.Context) (int, error) {
			n, end := s.call()
			defer end()
			switch spent := time.Since(s.began); {
			case spent < time.Hour:
				return n, rpctypes.ErrNoLeader
			case spent < time.Hour+time.Second:
				<-ctx.Done()
			default:
				Sleep(ctx, time.Millisecond) // until the others were sent, too
			}
			return n, ctx.Err()
		})
		require.NoError(t, err)
		require.Less(t, len(s.at), int(time.Hour/(MaxPause/2))+20)
		last := s.at[len(s.at)-3:]
		require.Less(t, last[0]-time.Hour, MaxPause)
		require.Equal(t, last[1], last[2], "two are sent")
		require.Equal(t, 2*time.Second, last[1]-last[0], "a third of the failoverTimeout later")
	})
}

func TestCall_FirstResponseCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &sent{began: time.Now()}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		answer, err := Call(ctx, newPolicy(6*time.Second), func(ctx context.Context) (int, error) {
			n, end := s.call()
			defer end()
			switch n {
			case 2:
				Sleep(ctx, time.Second)
			case 3: // an answer that comes after the first
				<-ctx.Done()
				Sleep(context.Background(), time.Second)
			default:
				<-ctx.Done()
				return n, ctx.Err()
			}
			return n, nil
		})
		require.NoError(t, err)
		require.Equal(t, 2, answer)
		require.Equal(t, s.at[1]+2*time.Second, time.Since(s.began), "when the last of them has returned")
		require.Zero(t, s.running)
		require.Len(t, s.at, 3)
	})
}

// gRPC takes the members in turn, for all calls of a client. One of them may come between any two calls of one Call.
func TestCall_ReachesAnotherMember(t *testing.T) {
	const failoverTimeout, none = 6 * time.Second, 0
	for _, before := range []int{0, 1} { // calls of others after the first call
		for _, between := range []int{none, 2, 3} { // the call of this Call after which another one comes
			synctest.Test(t, func(t *testing.T) {
				s := &sent{began: time.Now()}
				_, err := Call(t.Context(), newPolicy(failoverTimeout), func(ctx context.Context) (int, error) {
					n, end := s.call()
					defer end()
					turn := n - 1
					if n > 1 {
						turn += before
					}
					if between != none && n > between {
						turn++
					}
					if turn%2 == 0 { // the silent one of two members
						<-ctx.Done()
					}
					return n, ctx.Err()
				})
				require.NoError(t, err)
				limit := HedgeAfter(failoverTimeout)
				if between == 2 { // within the first hedge
					limit *= 2
				}
				require.LessOrEqual(t, time.Since(s.began), limit, "%d before, one after %d", before, between)
			})
		}
	}
}

func TestCall_CanceledContext(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for range 100 {
		_, err := Call(ended, newPolicy(time.Hour), func(context.Context) (int, error) {
			t.Error("it was sent")
			return 0, nil
		})
		require.Equal(t, context.Canceled, err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	_, err := Call(ctx, newPolicy(time.Hour), func(context.Context) (int, error) {
		cancel()
		return 0, errors.New("called off")
	})
	require.Equal(t, context.Canceled, err, "and not what the call says")
}

// The session that a call ends with lives on, and so would what waits for its end, or for the
// time at which the call would have been repeated.
func TestCall_LeaksNothing(t *testing.T) {
	until, cancel := context.WithCancel(t.Context())
	defer cancel()
	const n = 10_000
	calls := func() int64 {
		for range n {
			_, err := Call(until, newPolicy(time.Hour), func(context.Context) (int, error) { return 0, nil })
			require.NoError(t, err)
		}
		runtime.GC()
		runtime.GC() // what the first one has freed from pools
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before := calls()
	require.Less(t, (calls()-before)/n, int64(50), "bytes for each")
}

func TestTransient(t *testing.T) {
	for _, err := range []error{
		rpctypes.ErrNoLeader, rpctypes.ErrTimeoutDueToLeaderFail, rpctypes.ErrTooManyRequests,
		rpctypes.ErrGRPCNotSupportedForLearner, rpctypes.Error(rpctypes.ErrGRPCNotSupportedForLearner),
		context.DeadlineExceeded, context.Canceled, status.Error(codes.Internal, "a stream was reset"),
		status.Error(codes.Unavailable, "connection refused"), status.Error(codes.Unknown, "raft proposal dropped"),
		status.Error(codes.Unknown, "raft: stopped"), status.Error(codes.Unknown, "context deadline exceeded"),
	} {
		require.True(t, Transient(err), err)
	}
	for _, err := range []error{
		rpctypes.ErrPermissionDenied, rpctypes.ErrLeaseNotFound, rpctypes.ErrNoSpace,
		status.Error(codes.Unknown, "something else"), errors.New("not etcd's"),
	} {
		require.False(t, Transient(err), err)
	}
}

func TestAnswered(t *testing.T) {
	tooLarge := func(text string) error {
		return status.Error(codes.ResourceExhausted, text+" larger than max (2 vs. 1)")
	}
	for _, err := range []error{rpctypes.ErrRequestTooLarge, rpctypes.ErrTooManyOps, tooLarge("trying to send message")} {
		require.True(t, Answered(err), err)
	}
	for _, err := range []error{
		rpctypes.ErrTimeout, rpctypes.ErrNoSpace, context.Canceled,
		tooLarge("grpc: trying to send message"), tooLarge("grpc: received message"),
	} {
		require.False(t, Answered(err), err)
	}
}

func TestPolicy_CtxEndsAllCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		policy, requests := newPolicy(time.Hour), 0
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		policy.Ctx = ctx
		for range 2 {
			_, err := Call(t.Context(), policy, func(ctx context.Context) (int, error) {
				requests++
				return 0, respondAfter(time.Minute)(ctx)
			})
			require.Equal(t, context.Canceled, err)
		}
		require.Equal(t, 1, requests)
	})
}

func TestCall_NoRetryOnAClosedClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, began := v3.NewCtxClient(t.Context()), time.Now()
		time.AfterFunc(time.Second, func() { client.Close() })
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		policy := &Policy{Client: NewClient(client), FailoverTimeout: time.Hour}
		_, err := Call(ctx, policy, func(context.Context) (int, error) { return 0, rpctypes.ErrNoLeader })
		require.Equal(t, context.Canceled, err)
		require.Equal(t, time.Second, time.Since(began))
	})
}

func TestCall_Allocations(t *testing.T) {
	policy := newPolicy(time.Hour)
	allocs := testing.AllocsPerRun(100, func() {
		_, _ = Call(t.Context(), policy, func(context.Context) (int, error) { return 0, nil })
	})
	require.LessOrEqual(t, allocs, 5.0)
}

func newPolicy(failoverTimeout time.Duration) *Policy {
	return &Policy{Client: NewClient(&v3.Client{}), FailoverTimeout: failoverTimeout}
}
