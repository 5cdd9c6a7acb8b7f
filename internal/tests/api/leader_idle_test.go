package api_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// The tests in this file are about a leader that does no work, because that returns at once or hangs.

type leaderWork = func(context.Context, *concurrency.Election) error

// An observedLeader is a call of RunLeader with all that it tells the program.
type observedLeader struct {
	concurrency.LeaderStatus
	terms, failures, reports atomic.Int64
}

func observeLeader(t *testing.T, b *electionFixture, restart bool, work leaderWork) (l *observedLeader, stop func()) {
	l = new(observedLeader)
	opts := []concurrency.LeaderOption{
		concurrency.WithStatus(&l.LeaderStatus),
		concurrency.WithTrace(&concurrency.Trace{Finished: func(e concurrency.LineEvent) {
			if e.Err != nil {
				l.failures.Add(1)
			}
		}}),
	}
	if restart {
		opts = append(opts, concurrency.WithRestart(func(error) { l.reports.Add(1) }))
	}

	ctx, cancel := context.WithCancel(t.Context())
	call := etcdtest.Go(func() error {
		return concurrency.RunLeader(ctx, b.client, b.name, "v", func(ctx context.Context, e *concurrency.Election) error {
			l.terms.Add(1)
			return work(ctx, e)
		}, opts...)
	})
	return l, func() {
		cancel()
		require.Equal(t, context.Canceled, call.Wait(t))
	}
}

func TestRunLeader_WorkThatKeepsReturningAtOnce(t *testing.T) {
	t.Parallel()
	for name, work := range map[string]leaderWork{
		"Nil":    func(context.Context, *concurrency.Election) error { return nil },
		"Resign": func(ctx context.Context, e *concurrency.Election) error { return e.Resign(ctx) },
		"Close":  func(_ context.Context, e *concurrency.Election) error { return e.Session().Close() },
		"Orphan": func(_ context.Context, e *concurrency.Election) error { e.Session().Orphan(); return nil },
		"ResignAndClose": func(ctx context.Context, e *concurrency.Election) error {
			return errors.Join(e.Resign(ctx), e.Session().Close())
		},
	} {
		for _, restart := range []bool{true, false} {
			if name == "Nil" && !restart {
				continue // RunLeader returns
			}
			t.Run(fmt.Sprint(name, "/restart=", restart), func(t *testing.T) {
				virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
					l, stop := observeLeader(t, b, restart, work)
					defer stop()

					time.Sleep(2 * time.Minute)
					require.InDelta(t, 16, l.terms.Load(), 8)
					require.GreaterOrEqual(t, l.failures.Load(), max(4, l.terms.Load()-9), "all but the first few")
					require.ErrorContains(t, l.Health(), "the work keeps returning at once")
					require.Zero(t, l.reports.Load())
				})
			})
		}
	}
}

func TestRunLeader_WorkThatKeepsFailingAtOnceKeepsItsError(t *testing.T) {
	t.Parallel()
	for _, restart := range []bool{true, false} {
		virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
			l, stop := observeLeader(t, b, restart, func(ctx context.Context, e *concurrency.Election) error {
				return errors.Join(e.Session().Close(), ctx.Err(), errWork)
			})
			defer stop()

			time.Sleep(2 * time.Minute)
			require.InDelta(t, 16, l.terms.Load(), 8)
			require.ErrorIs(t, l.Health(), errWork)
			if restart {
				require.Equal(t, l.terms.Load(), l.reports.Load())
			}
		})
	}
}

func TestRunLeader_FailuresDoNotCountAsReturningAtOnce(t *testing.T) {
	t.Parallel()
	virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
		const failing = 4
		terms := 0
		l, stop := observeLeader(t, b, true, func(ctx context.Context, _ *concurrency.Election) error {
			switch terms++; {
			case terms <= failing:
				return errWork
			case terms > failing+1: // it steps down once
				<-ctx.Done()
			}
			return nil
		})
		defer stop()

		time.Sleep(2 * time.Minute)
		require.True(t, l.Leading())
		require.EqualValues(t, failing, l.failures.Load())
	})
}

func TestRunLeader_CampaignsPromptlyUnlessTheWorkKeepsReturningAtOnce(t *testing.T) {
	t.Parallel()
	for name, endTerm := range map[string]func(*testing.T, *electionFixture, int, context.Context, *concurrency.Election){
		"Losses": func(t *testing.T, b *electionFixture, _ int, ctx context.Context, e *concurrency.Election) {
			b.delete(t, e.Key())
			<-ctx.Done()
		},
		"SomeBriefTerms": func(t *testing.T, _ *electionFixture, n int, _ context.Context, e *concurrency.Election) {
			if n%10 == 0 {
				time.Sleep(1100 * time.Millisecond)
			}
			require.NoError(t, e.Resign(t.Context()))
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
				terms := 0
				r := playTerms(t, b.client, 25, func(ctx context.Context, e *concurrency.Election) error {
					terms++
					endTerm(t, b, terms, ctx, e)
					return nil
				})
				for _, pause := range r.pauses {
					require.Less(t, pause, 100*time.Millisecond, r.pauses)
				}
			})
		})
	}
}
