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
func withRefusedPassword(t *testing.T, test func(t *testing.T, caller *Caller)) {
	synctest.Test(t, func(t *testing.T) {
		caller := newCaller(time.Minute)
		require.False(t, caller.Client.LoginRefused())
		require.Error(t, caller.Client.UnlessRefused(t.Context(), func() error { return rpctypes.ErrAuthFailed }))
		require.True(t, caller.Client.LoginRefused())
		test(t, caller)
	})
}

// together makes a hundred calls at once, all of which have to return want.
func together(t *testing.T, caller *Caller, want error, send func(context.Context) error) {
	var calls sync.WaitGroup
	for range 100 {
		calls.Go(func() {
			_, err := Call(t.Context(), caller, func(ctx context.Context) (int, error) { return 0, send(ctx) })
			assert.Equal(t, want, err)
		})
	}
	calls.Wait()
}

func TestUnlessRefused_CallsShareARefusal(t *testing.T) {
	withRefusedPassword(t, func(t *testing.T, caller *Caller) {
		var logins atomic.Int64
		refuse := func(ctx context.Context) error {
			logins.Add(1)
			Sleep(ctx, loginTime)
			return rpctypes.ErrAuthFailed
		}
		for n := range 10 {
			began := time.Now()
			together(t, caller, rpctypes.ErrAuthFailed, refuse)
			require.Zero(t, time.Since(began))
			require.EqualValues(t, n, logins.Load())
			time.Sleep(MaxPause)
			together(t, caller, rpctypes.ErrAuthFailed, refuse)
			require.EqualValues(t, n+1, logins.Load())
		}
		time.Sleep(2 * MaxPause)
		require.False(t, caller.Client.LoginRefused(), "nobody has tried for a while")
	})
}

func TestUnlessRefused_NoCallFailsOnceThePasswordWorks(t *testing.T) {
	for _, response := range []error{nil, rpctypes.ErrPermissionDenied} {
		withRefusedPassword(t, func(t *testing.T, caller *Caller) {
			time.Sleep(MaxPause)
			began := time.Now()
			together(t, caller, response, func(ctx context.Context) error {
				Sleep(ctx, loginTime)
				return response
			})
			require.Equal(t, 2*loginTime, time.Since(began))
			require.False(t, caller.Client.LoginRefused())
		})
	}
}

func TestUnlessRefused_AnAttemptWithoutAResponseBlocksNoOther(t *testing.T) {
	withRefusedPassword(t, func(t *testing.T, caller *Caller) {
		time.Sleep(MaxPause)
		go caller.Client.UnlessRefused(t.Context(), func() error {
			<-t.Context().Done()
			return t.Context().Err()
		})
		began := time.Now()
		time.Sleep(loginTime)
		ctx, cancel := context.WithTimeout(t.Context(), loginTime)
		defer cancel()
		require.Equal(t, context.DeadlineExceeded, caller.Client.UnlessRefused(ctx, func() error { return nil }))
		require.NoError(t, caller.Client.UnlessRefused(t.Context(), func() error { return nil }))
		require.Equal(t, MaxPause, time.Since(began))
	})
}

func TestUnlessRefused_AnotherPasswordIsTriedAtOnce(t *testing.T) {
	withRefusedPassword(t, func(t *testing.T, caller *Caller) {
		caller.Client.etcd.Password = "another"
		require.NoError(t, caller.Client.UnlessRefused(t.Context(), func() error { return nil }))
	})
}
