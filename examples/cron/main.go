// Command cron runs a job every minute on one of its replicas. Each replica tells over HTTP which
// one that is.
package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"time"

	"golang.org/x/sync/errgroup"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/examples/internal/service"
)

const lastRunKey = "cron/last"

func main() { service.Main(run) }

func run(ctx context.Context, env service.Env) error {
	c := cron{time.Minute, env.STMOptions, func(ctx context.Context, leader *concurrency.Election, due time.Time) error {
		slog.InfoContext(ctx, "running the job", "due", due, "token", leader.Rev())
		return nil
	}}
	var status concurrency.LeaderStatus
	showLeader := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "leader: %q\nthis replica leads: %t\n", status.Leader().Value, status.Leading())
	})
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return service.Serve(ctx, env.Listener, showLeader, status.Health) })
	group.Go(func() error {
		return concurrency.RunLeader(ctx, env.Client, concurrency.Name("leaders", "cron"), env.Identity, c.lead,
			append(env.Options, concurrency.WithStatus(&status))...)
	})
	return group.Wait()
}

type cron struct {
	interval   time.Duration
	stmOptions []concurrency.STMOption
	job        func(ctx context.Context, leader *concurrency.Election, due time.Time) error
}

// lead runs the job whenever it is due. The time of the last run is kept in etcd, so a new leader
// continues where the old one stopped. An interrupted run is not repeated.
//
// A leader that is paused may run its job late, beside a later run. So a job that writes needs leader.IsLeader as its guard,
// or leader.Rev as its token, as in the example bank.
func (c cron) lead(ctx context.Context, leader *concurrency.Election) error {
	for {
		var due time.Time
		err := c.transact(ctx, leader, func(stm concurrency.STM) { due = c.next(lastRun(stm)) })
		if err != nil {
			return err
		}
		if time.Until(due) > 2*c.interval {
			slog.WarnContext(ctx, "a clock was ahead; delete the key to run the job sooner", "key", lastRunKey, "due", due)
			if err := service.Sleep(ctx, c.interval); err != nil {
				return err
			}
			continue
		}
		if err := service.Sleep(ctx, time.Until(due)); err != nil {
			return err
		}
		err = c.transact(ctx, leader, func(stm concurrency.STM) {
			if !lastRun(stm).After(due) { // a delayed commit must not turn the time back
				stm.Put(lastRunKey, due.Format(time.RFC3339))
			}
		})
		if err != nil {
			return err
		}
		if err := c.job(ctx, leader, due); err != nil {
			slog.ErrorContext(ctx, "job failed", "err", err)
		}
	}
}

// next returns when the run after last is due. Runs that are more than an interval late are skipped.
func (c cron) next(last time.Time) time.Time {
	if due := last.Add(c.interval); time.Since(due) <= c.interval {
		return due
	}
	return time.Now().Truncate(c.interval).Add(c.interval)
}

// lastRun returns the zero time before the first run.
func lastRun(stm concurrency.STM) time.Time {
	last, _ := time.Parse(time.RFC3339, stm.Get(lastRunKey))
	return last
}

// transact retries a transaction for as long as etcd doesn't respond. apply must be idempotent,
// because a transaction that fails with ErrCommitUnknown may have committed.
func (c cron) transact(ctx context.Context, leader *concurrency.Election, apply func(concurrency.STM)) error {
	for timeout := 2 * time.Second; ; timeout = min(2*timeout, time.Minute) {
		attempt, cancel := context.WithTimeout(ctx, timeout) // a frozen member never responds
		opts := []concurrency.STMOption{concurrency.WithGuard(leader.IsLeader()), concurrency.WithAbortContext(attempt)}
		_, err := concurrency.NewSTM(leader.Session().Client(), func(stm concurrency.STM) error {
			apply(stm)
			return nil
		}, append(opts, c.stmOptions...)...)
		cancel()
		if !errors.Is(err, concurrency.ErrCommitUnknown) && !errors.Is(err, context.DeadlineExceeded) {
			return err // RunLeader campaigns again after ErrGuardFailed, and returns a permanent error
		}
		slog.WarnContext(ctx, "transaction failed", "err", err)
		if err := service.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
}
