// Command cron runs a job every minute on one of its replicas. Each replica tells over HTTP which
// one that is.
package main

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"time"

	"golang.org/x/sync/errgroup"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/examples/internal/service"
)

const lastRunKey = "cron/last"

func main() { service.Main(run, "leaders/cron/", "cron/") }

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
		restart := concurrency.WithRestart(func(err error) { slog.Error("cron failed", "err", err) })
		return concurrency.RunLeader(ctx, env.Client, concurrency.Name("leaders", "cron"), env.Identity, c.lead,
			append(env.Options, restart, concurrency.WithStatus(&status))...)
	})
	return group.Wait()
}

type cron struct {
	interval   time.Duration
	stmOptions []concurrency.STMOption
	job        func(ctx context.Context, leader *concurrency.Election, due time.Time) error
}

// lead runs the job whenever it is due. The time of the last run is kept in etcd, so a new leader
// continues where the old one stopped. A run that fails or is interrupted is not repeated, and one is
// skipped if its commit was applied but got no response.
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
		err = c.transact(ctx, leader, func(stm concurrency.STM) { stm.Put(lastRunKey, due.Format(time.RFC3339)) })
		if err != nil {
			return err
		}
		if err := c.job(ctx, leader, due); err != nil {
			return err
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

// transact runs a transaction that commits only during the leader's term.
func (c cron) transact(ctx context.Context, leader *concurrency.Election, apply func(concurrency.STM)) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second) // a frozen member never responds
	defer cancel()

	opts := []concurrency.STMOption{concurrency.WithGuard(leader.IsLeader()), concurrency.WithAbortContext(ctx)}
	_, err := concurrency.NewSTM(leader.Session().Client(), func(stm concurrency.STM) error {
		apply(stm)
		return nil
	}, append(opts, c.stmOptions...)...)
	return err
}
