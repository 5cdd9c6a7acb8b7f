package retry

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

const loginTime = 50 * time.Millisecond

// withRefusedPassword runs a test with a client whose password was refused a moment ago.
func withRefusedPassword(t *testing.T, test func(t *testing.T, policy *Policy)) {
	synctest.Test(t, func(t *testing.T) {
		policy := newPolicy(time.Minute)
		require.False(t, policy.Client.LoginRefused())
		require.Error(t, policy.Client.UnlessRefused(t.Context(), func() error { return rpctypes.ErrAuthFailed }))
		require.True(t, policy.Client.LoginRefused())
		test(t, policy)
	})
}

// together makes a hundred calls at once, all of which have to return want.
func together(t *testing.T, policy *Policy, want error, send func(context.Context) error) {
	var calls sync.WaitGroup
	for range 100 {
		calls.Go(func() {
			_, err := Call(t.Context(), policy, func(ctx context.Context) (int, error) { return 0, send(ctx) })
			assert.Equal(t, want, err)
		})
	}
	calls.Wait()
}

func TestUnlessRefused_CallsShareARefusal(t *testing.T) {
	withRefusedPassword(t, func(t *testing.T, policy *Policy) {
		var logins atomic.Int64
		refuse := func(ctx context.Context) error {
			logins.Add(1)
			Sleep(ctx, loginTime)
			return rpctypes.ErrAuthFailed
		}
		for n := range 10 {
			began := time.Now()
			together(t, policy, rpctypes.ErrAuthFailed, refuse)
			require.Zero(t, time.Since(began))
			require.EqualValues(t, n, logins.Load())
			time.Sleep(MaxPause)
			together(t, policy, rpctypes.ErrAuthFailed, refuse)
			require.EqualValues(t, n+1, logins.Load())
		}
		time.Sleep(2 * MaxPause)
		require.False(t, policy.Client.LoginRefused(), "nobody has tried for a while")
	})
}

func TestUnlessRefused_NoCallFailsOnceThePasswordWorks(t *testing.T) {
	for _, response := range []error{nil, rpctypes.ErrPermissionDenied} {
		withRefusedPassword(t, func(t *testing.T, policy *Policy) {
			time.Sleep(MaxPause)
			began := time.Now()
			together(t, policy, response, func(ctx context.Context) error {
				Sleep(ctx, loginTime)
				return response
			})
			require.Equal(t, 2*loginTime, time.Since(began))
			require.False(t, policy.Client.LoginRefused())
		})
	}
}

func TestUnlessRefused_AnAttemptWithoutAResponseBlocksNoOther(t *testing.T) {
	withRefusedPassword(t, func(t *testing.T, policy *Policy) {
		time.Sleep(MaxPause)
		go policy.Client.UnlessRefused(t.Context(), func() error {
			<-t.Context().Done()
			return t.Context().Err()
		})
		began := time.Now()
		time.Sleep(loginTime)
		ctx, cancel := context.WithTimeout(t.Context(), loginTime)
		defer cancel()
		require.Equal(t, context.DeadlineExceeded, policy.Client.UnlessRefused(ctx, func() error { return nil }))
		require.NoError(t, policy.Client.UnlessRefused(t.Context(), func() error { return nil }))
		require.Equal(t, MaxPause, time.Since(began))
	})
}

func TestUnlessRefused_AnotherPasswordIsTriedAtOnce(t *testing.T) {
	withRefusedPassword(t, func(t *testing.T, policy *Policy) {
		policy.Client.etcd.Password = "another"
		require.NoError(t, policy.Client.UnlessRefused(t.Context(), func() error { return nil }))
	})
}
