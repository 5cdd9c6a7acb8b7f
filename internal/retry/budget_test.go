package retry

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// load makes the given number of calls on each of several goroutines, and returns the requests per call.
func load(t *testing.T, policy *Policy, goroutines, calls int, serve func(context.Context) error) float64 {
	var requests atomic.Int64
	var all sync.WaitGroup
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	for range goroutines {
		all.Go(func() {
			for range calls {
				_, err := Call(ctx, policy, func(ctx context.Context) (int64, error) {
					return requests.Add(1), serve(ctx)
				})
				assert.NoError(t, err)
			}
		})
	}
	all.Wait()
	ratio := float64(requests.Load()) / float64(goroutines*calls)
	t.Logf("%d goroutines: %.2f requests per call", goroutines, ratio)
	return ratio
}

func respondAfter(d time.Duration) func(context.Context) error {
	return func(ctx context.Context) error {
		Sleep(ctx, d)
		return ctx.Err()
	}
}

func TestBudget_SlowServer(t *testing.T) {
	for _, goroutines := range []int{1, 10, 600} {
		synctest.Test(t, func(t *testing.T) {
			ratio := load(t, newPolicy(10*time.Second), goroutines, 600/goroutines, respondAfter(5*time.Second))
			require.Less(t, ratio, 1.2)
		})
	}
}

// A fleet has many clients with few calls each, so what a client may waste at first counts.
func TestBudget_NewClientWastesOneHedge(t *testing.T) {
	for _, goroutines := range []int{1, 10} {
		synctest.Test(t, func(t *testing.T) {
			ratio := load(t, newPolicy(10*time.Second), goroutines, 10/goroutines, respondAfter(5*time.Second))
			require.LessOrEqual(t, ratio, 1.2)
		})
	}
}

func TestBudget_LoginIsNotHedgedOnASlowServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		policy := newPolicy(3 * time.Second)
		load(t, policy, 1, 3, respondAfter(2*time.Second))
		login := &Policy{Client: policy.Client, FailoverTimeout: loginFailoverTimeout, Purpose: forLogin}
		require.LessOrEqual(t, load(t, login, 1, 1, respondAfter(2*time.Second)), 1.0)
	})
}

func TestBudget_CallsLeaveALoginItsFreeRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBudget()
		b.empty()

		began := time.Now()
		require.True(t, b.spend(t.Context(), began, time.Second, time.Second, forCall))
		require.True(t, b.spend(t.Context(), began, time.Second, time.Second, forLogin))
		require.Equal(t, time.Second, time.Since(began))
	})
}

func TestBudget_SlowResponseEmptiesIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		policy := newPolicy(10 * time.Second)
		load(t, policy, 1, maxTokens*responsesPerToken, respondAfter(time.Millisecond))
		require.Empty(t, policy.Client.budget.spent, "the budget is full")
		require.LessOrEqual(t, load(t, policy, 1, 10, respondAfter(5*time.Second)), 1.2)
	})
}

func TestBudget_ForgetsASlowResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		policy := newPolicy(9 * time.Second)
		load(t, policy, 1, 1, respondAfter(5*time.Second))
		time.Sleep(11 * time.Second)
		began := time.Now()
		load(t, policy, 1, 1, func(ctx context.Context) error {
			if time.Since(began) == 0 {
				<-ctx.Done()
			}
			return ctx.Err()
		})
		require.LessOrEqual(t, time.Since(began), HedgeAfter(policy.FailoverTimeout))
	})
}

// Like etcd, this server goes on working on a request that has timed out.
func TestBudget_BacklogOfTimeoutsDrains(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = 7 * time.Second
		var mu sync.Mutex
		var idleAt time.Time
		ratio := load(t, newPolicy(10*time.Second), 1000, 1, func(ctx context.Context) error {
			mu.Lock()
			backlog := max(time.Until(idleAt), 0) + 20*time.Millisecond
			idleAt = time.Now().Add(backlog)
			mu.Unlock()
			Sleep(ctx, min(backlog, timeout))
			if backlog > timeout {
				return rpctypes.ErrTimeout
			}
			return ctx.Err()
		})
		require.Less(t, ratio, 2.0, "two thirds time out and need one retry")
	})
}

func TestBudget_CallsGetPastAnUnresponsiveMember(t *testing.T) {
	for _, drained := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			policy := newPolicy(9 * time.Second)
			if drained {
				load(t, policy, 20, 1, respondAfter(time.Minute))
			}
			var turn atomic.Int64
			began := time.Now()
			// The first 300 requests reach the unresponsive member.
			load(t, policy, 1000, 1, func(ctx context.Context) error {
				if turn.Add(1) <= 300 {
					<-ctx.Done()
				}
				return respondAfter(rand.N(10 * time.Millisecond))(ctx)
			})
			require.Less(t, time.Since(began), HedgeAfter(policy.FailoverTimeout)+100*time.Millisecond)
		})
	}
}

func TestBudget_LongOutage(t *testing.T) {
	for _, goroutines := range []int{1, 100} {
		synctest.Test(t, func(t *testing.T) {
			policy, over := newPolicy(9*time.Second), time.Now().Add(10*time.Minute)
			var inFlight atomic.Int64
			ratio := load(t, policy, goroutines, 1, func(ctx context.Context) error {
				assert.LessOrEqual(t, inFlight.Add(1), int64(5*goroutines))
				defer inFlight.Add(-1)
				if time.Now().Before(over) {
					<-ctx.Done()
				}
				return ctx.Err()
			})
			require.Less(t, ratio*float64(goroutines), 1100.0, "one request a second, and four for each call")
			require.LessOrEqual(t, time.Since(over), policy.FailoverTimeout)
		})
	}
}
