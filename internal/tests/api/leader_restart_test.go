package api_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// restarts is what a RunLeader with WithRestart has done.
type restarts struct {
	reported []error
	pauses   []time.Duration // after each term
}

// playTerms calls work in n terms, and stops RunLeader in the next one. It checks that each term fences off the one before.
func playTerms(
	t *testing.T, c *clientv3.Client, n int, work func(context.Context, *concurrency.Election) error, opts ...concurrency.LeaderOption,
) (r restarts) {
	ctx, stop := context.WithTimeout(t.Context(), time.Hour)
	defer stop()
	opts = append(opts, concurrency.WithRestart(func(err error) { r.reported = append(r.reported, err) }))

	var ended time.Time
	var formerGuard clientv3.Cmp
	err := concurrency.RunLeader(ctx, c, "job", "v", func(ctx context.Context, e *concurrency.Election) error {
		if !ended.IsZero() {
			r.pauses = append(r.pauses, time.Since(ended))
			require.ErrorIs(t, putIf(e, formerGuard), concurrency.ErrGuardFailed)
		}
		if len(r.pauses) == n {
			stop()
			return nil
		}

		formerGuard = e.IsLeader()
		defer func() { ended = time.Now() }()
		return work(ctx, e)
	}, opts...)
	require.Equal(t, context.Canceled, err)
	require.Len(t, r.pauses, n)
	return r
}

func failAtOnce(context.Context) error { return errWork }

func TestWithRestart_ResultsOfTheWork(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		result                   error
		lost, reported, backsOff bool
	}{
		"nil":                      {backsOff: true},
		"error":                    {result: errWork, reported: true, backsOff: true},
		"another context canceled": {result: context.Canceled, reported: true, backsOff: true},
		"another guard failed":     {result: concurrency.ErrGuardFailed, reported: true, backsOff: true},
		"another invalid TTL":      {result: rpctypes.ErrLeaseTTLTooLarge, reported: true, backsOff: true},
		"lost, nil":                {lost: true},
		"lost, canceled":           {lost: true, result: fmt.Errorf("billing: %w", context.Canceled)},
		"lost, gRPC canceled":      {lost: true, result: status.FromContextError(context.Canceled).Err()},
		"lost, error and cause":    {lost: true, result: errors.Join(context.Canceled, concurrency.ErrKeyDeleted)},
		"lost, guard failed":       {lost: true, result: concurrency.ErrGuardFailed, reported: true},
		"lost, joined":             {lost: true, result: fmt.Errorf("job: %w", errors.Join(context.Canceled, errWork)), reported: true},
		"lost, timeout":            {lost: true, result: context.DeadlineExceeded, reported: true, backsOff: true},
		"lost, error":              {lost: true, result: errWork, reported: true, backsOff: true},
	} {
		t.Run(name, func(t *testing.T) {
			virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
				r := playTerms(t, b.client, 1, func(ctx context.Context, e *concurrency.Election) error {
					if c.lost {
						b.delete(t, e.Key())
						<-ctx.Done()
					}
					return c.result
				})

				require.Equal(t, c.backsOff, r.pauses[0] > 100*time.Millisecond, r.pauses)
				if c.reported {
					require.Equal(t, []error{c.result}, r.reported)
				} else {
					require.Empty(t, r.reported)
				}
			})
		})
	}
}

func TestWithRestart_BacksOffIfTheWorkResignsAndFails(t *testing.T) {
	t.Parallel()
	virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
		r := playTerms(t, b.client, 1, func(ctx context.Context, e *concurrency.Election) error {
			return errors.Join(errWork, e.Resign(ctx), ctx.Err())
		})
		require.Len(t, r.reported, 1)
		require.Greater(t, r.pauses[0], 100*time.Millisecond)
	})
}

func TestWithRestart_TracesALostTermOnce(t *testing.T) {
	t.Parallel()
	virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
		var tokens []int64
		note := func(e concurrency.LineEvent) {
			if e.Token != 0 {
				tokens = append(tokens, e.Token)
			}
		}
		playTerms(t, b.client, 1, func(_ context.Context, e *concurrency.Election) error {
			b.faults.Refuse(fault.Grant, 1, codes.PermissionDenied, "etcdserver: permission denied") // a round without a term
			b.delete(t, e.Key())
			return errWork // before the watch has reported the loss
		}, concurrency.WithTrace(&concurrency.Trace{Lost: note, Finished: note}))
		require.Len(t, tokens, 1)
	})
}

func TestWithRestart_BackoffGrowsUntilALongTerm(t *testing.T) {
	t.Parallel()
	virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
		seconds, terms := []float64{1, 2, 4, 8, 16, 30, 30, 30, 1, 2}, 0
		r := playTerms(t, b.client, len(seconds), func(context.Context, *concurrency.Election) error {
			terms++
			if terms == 9 {
				time.Sleep(time.Minute)
			}
			return errWork
		})
		for i, most := range seconds {
			require.InDelta(t, most*3/4, r.pauses[i].Seconds(), most/4+0.05, r.pauses)
		}
	})
}

func TestWithRestart_SteppingDownDoesNotGrowTheBackoff(t *testing.T) {
	t.Parallel()
	for result, want := range map[error][]float64{nil: {1, 1, 1, 1}, errWork: {1, 2, 4, 8}} {
		virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
			r := playTerms(t, b.client, len(want), func(context.Context, *concurrency.Election) error {
				time.Sleep(time.Second)
				return result
			})
			for i, most := range want {
				require.InDelta(t, most*3/4, r.pauses[i].Seconds(), most/4+0.05, r.pauses)
			}
		})
	}
}

func TestWithRestart_ReportsAfterTheResignation(t *testing.T) {
	t.Parallel()
	virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		var state concurrency.LeaderStatus
		var logs bytes.Buffer
		trace := concurrency.LogTrace(slog.New(slog.NewTextHandler(&logs, &slog.HandlerOptions{Level: slog.LevelError})))

		report := func(error) {
			require.Empty(t, etcdtest.Keys(t, b.outside, "job/"))
			require.ErrorIs(t, state.Health(), errWork)
			require.Contains(t, logs.String(), errWork.Error())
			stop()
		}
		require.Equal(t, context.Canceled, concurrency.RunLeader(ctx, b.client, "job", "v", failAtOnce,
			concurrency.WithRestart(report), concurrency.WithStatus(&state), concurrency.WithTrace(trace)))
	})
}

func TestWithRestart_RetriesPermanentErrors(t *testing.T) {
	t.Parallel()
	for _, kind := range []fault.Kind{fault.Grant, fault.Txn} {
		for _, refusal := range []error{rpctypes.ErrGRPCPermissionDenied, rpctypes.ErrGRPCNoSpace} {
			virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
				b.faults.Refuse(kind, 1000, status.Code(refusal), rpctypes.ErrorDesc(refusal))
				var state concurrency.LeaderStatus
				health := make(chan error, 1)
				time.AfterFunc(400*time.Millisecond, func() {
					health <- state.Health()
					b.faults.Clear()
				})

				r := playTerms(t, b.client, 0, nil, concurrency.WithStatus(&state))
				require.Equal(t, []error{rpctypes.Error(refusal)}, r.reported)
				require.ErrorIs(t, <-health, rpctypes.Error(refusal))
			})
		}
	}
}

func TestWithRestart_ReplacesAGivenLeaseThatIsGone(t *testing.T) {
	t.Parallel()
	virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
		require.Equal(t, []error{rpctypes.ErrLeaseNotFound}, playTerms(t, b.client, 0, nil, concurrency.WithLease(404)).reported)
	})
}

// The key of the first term outlives its session, on a lease that serves the next session too.
func TestWithRestart_NewTermOnAGivenLeaseThatMayNotBeRevoked(t *testing.T) {
	t.Parallel()
	virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
		playTerms(t, b.client, 1, func(context.Context, *concurrency.Election) error {
			b.faults.Refuse(fault.Revoke, 1000, codes.PermissionDenied, "etcdserver: permission denied")
			b.faults.Refuse(fault.Txn, 1000, codes.PermissionDenied, "etcdserver: permission denied")
			time.AfterFunc(10*time.Second, func() {
				runtime.GC() // the client forgets what its closed sessions have released
				b.faults.Clear()
				b.faults.Refuse(fault.Revoke, 1000, codes.PermissionDenied, "etcdserver: permission denied")
			})
			return errWork
		}, concurrency.WithLease(granted(t, b.client, 60)))
	})
}

func TestWithRestart_ShutdownEndsTheBackoff(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"context", "parent context", "client"} {
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t, c, _ := remote(b)
			ctx, cancel := context.WithCancel(t.Context())
			parent, cancelParent := context.WithCancel(t.Context())
			stops := map[string]func(){"context": cancel, "parent context": cancelParent, "client": func() { c.Close() }}

			time.AfterFunc(200*time.Millisecond, stops[how])
			require.Equal(t, context.Canceled, within(t, 201*time.Millisecond, func() error {
				return concurrency.RunLeader(ctx, c, "job", "v", failAtOnce, concurrency.WithRestart(func(error) {}), concurrency.WithContext(parent))
			}), how)
		})
	}
}

func TestWithRestart_ReportsOnlyFailuresAtShutdown(t *testing.T) {
	t.Parallel()
	for _, failure := range []error{nil, errWork} {
		virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
			ctx, cancel := context.WithTimeoutCause(t.Context(), time.Second, errors.New("the shift is over"))
			defer cancel()
			var reported error
			err := concurrency.RunLeader(ctx, b.client, "job", "v", func(ctx context.Context) error {
				<-ctx.Done()
				return errors.Join(ctx.Err(), failure)
			}, concurrency.WithRestart(func(err error) { reported = err }))
			require.Equal(t, context.DeadlineExceeded, err)
			require.ErrorIs(t, reported, failure)
		})
	}
}

func TestWithRestart_Misuse(t *testing.T) {
	t.Parallel()
	virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
		restart := concurrency.WithRestart(func(err error) { t.Fatal("reported: ", err) })
		run := func(work func(context.Context) error, opts ...concurrency.LeaderOption) error {
			return concurrency.RunLeader(t.Context(), b.client, "job", "v", work, append(opts, restart)...)
		}

		margin := concurrency.WithSafetyMargin(10 * time.Second)
		require.ErrorContains(t, run(mustNotRun(t), margin, concurrency.WithTTL(10)), "safety margin")
		require.ErrorContains(t, run(mustNotRun(t), margin, concurrency.WithLease(granted(t, b.client, 10))), "safety margin")
		require.ErrorIs(t, run(mustNotRun(t), concurrency.WithTTL(math.MaxInt)), rpctypes.ErrLeaseTTLTooLarge)

		require.PanicsWithValue(t, errWork, func() { run(func(context.Context) error { panic(errWork) }) })
		requireOurPanic(t, func() { concurrency.WithRestart(nil) })

		_, err := concurrency.NewSession(b.client, restart)
		require.ErrorContains(t, err, "WithRestart")
		locks := concurrency.NewLocks(b.client, restart)
		defer locks.Close(t.Context())
		_, err = locks.Acquire(t.Context(), "job")
		require.ErrorContains(t, err, "WithRestart")
	})
}
