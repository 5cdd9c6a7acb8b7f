package retry

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency/internal/contexts"
)

func TestCall_RequiresALeader(t *testing.T) {
	for user, ctx := range map[string]context.Context{
		"": t.Context(), "guest": metadata.AppendToOutgoingContext(t.Context(), "user", "guest"),
	} {
		policy, retries := newPolicy(time.Hour), 0
		policy.OnRetry = func(ctx context.Context, _ error) {
			retries++
			require.False(t, RequiresLeader(ctx) || contexts.IsRepeatable(ctx), "hooks get the caller's context")
		}
		_, err := Call(ctx, policy, func(ctx context.Context) (int, error) {
			require.True(t, RequiresLeader(ctx))
			require.True(t, contexts.IsRepeatable(ctx))
			md, _ := metadata.FromOutgoingContext(ctx)
			require.Equal(t, user, append(md.Get("user"), "")[0])
			if retries == 0 {
				return 0, rpctypes.ErrNoLeader
			}
			return 0, nil
		})
		require.NoError(t, err)
	}
}

func TestRead(t *testing.T) {
	plain := func(ctx context.Context) context.Context { return ctx }
	for _, c := range []struct {
		name     string
		wrap     func(context.Context) context.Context
		results  []error // of the requests
		requests int
	}{
		{"members without a leader", plain, []error{rpctypes.ErrNoLeader, rpctypes.ErrNoLeader, nil}, 3},
		{"a request that may have been applied", plain, []error{rpctypes.ErrTimeoutDueToLeaderFail, nil}, 1},
		{"the program requires a leader", v3.WithRequireLeader, []error{rpctypes.ErrNoLeader, nil}, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				requests := 0
				_, err := NewClient(&v3.Client{}).Read(c.wrap(t.Context()), func(ctx context.Context) (int, error) {
					require.True(t, RequiresLeader(ctx))
					require.False(t, contexts.IsRepeatable(ctx))
					requests++
					return 0, c.results[requests-1]
				})
				require.Equal(t, c.requests, requests)
				require.Equal(t, c.results[c.requests-1], err)
			})
		})
	}
}

func TestRead_WaitsInTheServerIfNoMemberHasALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		_, err := NewClient(&v3.Client{}).Read(t.Context(), func(ctx context.Context) (int, error) {
			if RequiresLeader(ctx) {
				return 0, rpctypes.ErrNoLeader
			}
			return 0, rpctypes.ErrTimeout
		})
		require.Equal(t, rpctypes.ErrTimeout, err)
		require.WithinRange(t, time.Now(), began.Add(leaderSearch), began.Add(leaderSearch+MaxPause))
	})
}

func TestWrite_CallsAWrappedKVOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		requests := 0
		_, err := NewClient(&v3.Client{KV: struct{ v3.KV }{}}).Write(t.Context(), func(ctx context.Context) (int, error) {
			requests++
			require.False(t, RequiresLeader(ctx))
			return 0, rpctypes.ErrNoLeader
		})
		require.Equal(t, rpctypes.ErrNoLeader, err)
		require.Equal(t, 1, requests)
	})
}
