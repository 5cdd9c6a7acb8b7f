// Package gocronlocks lets the gocron schedulers of several processes share their jobs. Pass a
// [Locker] to gocron.WithDistributedLocker, or an [Elector] to gocron.WithDistributedElector.
//
// Neither gives a job a token or a guard. A job that has to fence its writes calls Locks.Do itself.
package gocronlocks

import (
	"context"
	"errors"
	"log/slog"

	"github.com/go-co-op/gocron/v2"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// Locker lets each job run on one scheduler at a time. The others skip the run, because waiting would
// repeat it. With gocron.WithName, give each job a name of its own, the same on all schedulers. Otherwise
// jobs that have the same function share a lock, and skip each other.
//
// A run can still be repeated or lost:
//
//   - A scheduler that is late by more than the job takes, because of its clock or a pause, repeats the run.
//   - If a scheduler dies during a job, the others skip that job until the scheduler's lease has expired.
//   - If etcd needs more than a second to respond, a scheduler logs a warning and skips the run, whether or not
//     another one has it. That can happen when hundreds of jobs are due at once, so spread them out, or use an [Elector].
//
// A loss of the lock stops no running job, so shut the scheduler down before you close Locks.
type Locker struct{ Locks *concurrency.Locks }

// Lock implements [gocron.Locker].
func (l Locker) Lock(ctx context.Context, job string) (gocron.Lock, error) {
	held, err := l.Locks.Acquire(ctx, concurrency.Name("locks", "gocron", job), concurrency.MaxWait(0))
	if err != nil {
		if !errors.Is(err, concurrency.ErrLocked) { // gocron would skip the run silently
			slog.Warn("skipping a run", "job", job, "err", err)
		}
		return nil, err
	}
	return lock{held}, nil
}

type lock struct{ held *concurrency.Held }

func (l lock) Unlock(ctx context.Context) error { return l.held.Release(ctx) }

// Elector lets one scheduler run all jobs. The zero value is ready for [Elector.Run].
//
// A run that is due while no scheduler leads is skipped, and not made up for. If a leader dies or is paused,
// runs are skipped until its lease has expired.
type Elector struct{ status concurrency.LeaderStatus }

var errNotLeading = errors.New("this scheduler is not the leader")

// IsLeader implements [gocron.Elector].
func (e *Elector) IsLeader(context.Context) error {
	if !e.status.Leading() {
		return errNotLeading
	}
	return nil
}

// Run campaigns until ctx is done. A leader then stops the jobs of its scheduler, and waits for them
// before it resigns, but no longer than gocron.WithStopTimeout. A loss of the leadership stops no running job.
// Shut the scheduler down only after Run has returned, or jobs can overlap.
func (e *Elector) Run(ctx context.Context, client *clientv3.Client, identity string, scheduler gocron.Scheduler) error {
	return concurrency.RunLeader(ctx, client, concurrency.Name("leaders", "gocron"), identity, func(leading context.Context) error {
		<-leading.Done()
		if ctx.Err() != nil {
			if err := scheduler.StopJobs(); err != nil {
				return err
			}
		}
		return leading.Err()
	}, concurrency.WithTTL(10), concurrency.WithStatus(&e.status))
}
