package docs

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/tests/docs/writes"
)

// retryCheckpoint is that of ExampleElection_IsLeader.
func retryCheckpoint(ctx context.Context, e *concurrency.Election, value string) error {
	const key = "checkpoints/cleaner"
	for timeout := 2 * time.Second; ctx.Err() == nil; timeout = min(2*timeout, time.Minute) {
		attempt, cancel := context.WithTimeout(ctx, timeout)
		_, err := concurrency.NewSTM(e.Session().Client(), func(stm concurrency.STM) error {
			stm.Get(key) // so that an attempt that arrives late conflicts
			stm.Put(key, value)
			return nil
		}, concurrency.WithGuard(e.IsLeader()), concurrency.WithAbortContext(attempt))
		cancel()
		if !errors.Is(err, concurrency.ErrCommitUnknown) && !errors.Is(err, context.DeadlineExceeded) {
			return err // nil, ErrGuardFailed, or an error that no retry would fix
		}
		time.Sleep(200 * time.Millisecond)
	}
	return ctx.Err()
}

func TestRetryCheckpoint_KeepsALeaderThroughStalls(t *testing.T) {
	for stall, wantTerms := range map[time.Duration]int{4 * time.Second: 1, time.Minute: 2} {
		concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
			client, network := etcd.Client()
			terms := 0
			require.NoError(t, concurrency.RunLeader(t.Context(), client, "leader", "", func(ctx context.Context, e *concurrency.Election) error {
				if terms++; terms == 1 {
					network.Stall(stall)
				}
				return retryCheckpoint(ctx, e, "value")
			}, concurrency.WithTTL(10), concurrency.WithSafetyMargin(2*time.Second)))
			require.Equal(t, wantTerms, terms)
			require.Len(t, etcdtest.Keys(t, client, "checkpoint"), 1)
		})
	}
}

func TestRetryCheckpoint_LateAttemptLeavesALaterCheckpoint(t *testing.T) {
	writes.Run(t, "checkpoint", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		require.NoError(t, concurrency.RunLeader(t.Context(), client, "leader", "", func(ctx context.Context, e *concurrency.Election) error {
			faults.DelayNext(time.Hour)
			require.NoError(t, retryCheckpoint(ctx, e, "1"))
			require.NoError(t, retryCheckpoint(ctx, e, "2"))
			faults.Deliver(t)
			return nil
		}))
		requireValue(t, client, "checkpoint", "2")
	})
}

func TestRetryCheckpoint_ReturnsAPermanentError(t *testing.T) {
	writes.Run(t, "checkpoint", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		faults.Refuse()
		err := concurrency.RunLeader(ctx, client, "leader", "", func(ctx context.Context, e *concurrency.Election) error {
			return retryCheckpoint(ctx, e, "1")
		})
		require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)
	})
}

func TestRetryCheckpoint_ShutdownDuringAWrite(t *testing.T) {
	writes.Run(t, "checkpoint", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		ctx, shutDown := context.WithCancel(t.Context())
		defer shutDown()
		faults.DelayNext(time.Hour)
		err := concurrency.RunLeader(ctx, client, "leader", "", func(ctx context.Context, e *concurrency.Election) error {
			time.AfterFunc(time.Second, shutDown)
			return retryCheckpoint(ctx, e, "1")
		})
		require.ErrorIs(t, err, context.Canceled)
		require.Empty(t, etcdtest.Keys(t, client, "leader/"))
		require.False(t, faults.Deliver(t))
	})
}

func TestRetryCheckpoint_OnADistantServer(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, network := etcd.Client()
		network.SetLatency(1100 * time.Millisecond)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, concurrency.RunLeader(ctx, client, "leader", "", func(ctx context.Context, e *concurrency.Election) error {
			return retryCheckpoint(ctx, e, "1")
		}))
	})
}

// If the job deleted its checkpoint instead, the late attempt would find what it has read, and bring it back.
func TestRetryCheckpoint_LateAttemptLeavesAnEmptyValue(t *testing.T) {
	writes.Run(t, "checkpoint", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		require.NoError(t, concurrency.RunLeader(t.Context(), client, "leader", "", func(ctx context.Context, e *concurrency.Election) error {
			faults.DelayNext(time.Hour)
			require.NoError(t, retryCheckpoint(ctx, e, "1"))
			require.NoError(t, retryCheckpoint(ctx, e, ""))
			require.False(t, faults.Deliver(t))
			return nil
		}))
	})
}

func TestRetryCheckpoint_AfterTheSignal(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		ctx, signal := context.WithCancel(t.Context())
		defer signal()
		err := concurrency.RunLeader(ctx, client, "leader", "", func(ctx context.Context, e *concurrency.Election) error {
			signal()
			time.Sleep(time.Second)
			require.ErrorIs(t, retryCheckpoint(ctx, e, "never"), context.Canceled)
			last, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
			defer cancel()
			require.NoError(t, retryCheckpoint(last, e, "last"))
			return nil
		})
		require.ErrorIs(t, err, context.Canceled)
		requireValue(t, client, "checkpoint", "last")
	})
}
