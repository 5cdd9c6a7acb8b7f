package retry

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// pauseMany starts n pauses, and returns the number of those that have ended.
func pauseMany(t *testing.T, c *Client, n int) *atomic.Int64 {
	ended := new(atomic.Int64)
	var pausing sync.WaitGroup
	t.Cleanup(pausing.Wait)
	for range n {
		pausing.Go(func() {
			c.Pause(t.Context(), MaxPause)
			ended.Add(1)
		})
	}
	synctest.Wait()
	return ended
}

func TestGate_NeverDelaysASingleCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newPolicy(time.Minute).Client
		for n := range 100 {
			d, began := Backoff(n), time.Now()
			c.Pause(t.Context(), d)
			require.Equal(t, d, time.Since(began))
		}
	})
}

func TestGate_LetsTheFirstRetriesPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newPolicy(time.Minute).Client
		pauseMany(t, c, 100)
		time.Sleep(time.Second)
		for n := range 3 {
			d, began := Backoff(n), time.Now()
			c.Pause(t.Context(), d)
			require.Equal(t, d, time.Since(began))
		}
	})
}

func TestGate_OpensOnlyForAResponseOfEtcd(t *testing.T) {
	for name, tc := range map[string]struct {
		result error
		opens  bool
	}{
		"success":             {nil, true},
		"a missing lease":     {rpctypes.ErrLeaseNotFound, true},
		"no leader":           {rpctypes.ErrNoLeader, false},
		"an overload":         {rpctypes.ErrTooManyRequests, false},
		"a gateway's refusal": {status.Error(codes.PermissionDenied, "the token has expired"), false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newPolicy(time.Minute).Client
				ended := pauseMany(t, c, 100)
				time.Sleep(10*MaxPause + time.Millisecond)
				require.EqualValues(t, 10, ended.Load())

				c.NoteResult(tc.result)
				synctest.Wait()
				require.Equal(t, tc.opens, ended.Load() == 100)
			})
		})
	}
}

// Otherwise a call that always fails would be repeated as often as others succeed.
func TestGate_CutsNoPauseShort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newPolicy(time.Minute).Client
		ended := pauseMany(t, c, 100)
		c.NoteResult(nil)
		time.Sleep(MaxPause - time.Millisecond)
		require.Zero(t, ended.Load())
		time.Sleep(2 * time.Millisecond)
		require.EqualValues(t, 100, ended.Load())
	})
}

func TestGate_PollsAlthoughCallsGiveUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newPolicy(time.Minute).Client
		var passed atomic.Int64
		var calls sync.WaitGroup
		for range 200 { // each reaches the head of the line just before its timeout
			calls.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				if c.Pause(ctx, MaxPause); ctx.Err() == nil {
					passed.Add(1)
				}
			})
			time.Sleep(51 * time.Millisecond)
		}
		calls.Wait()
		require.GreaterOrEqual(t, passed.Load(), int64(20))
	})
}
