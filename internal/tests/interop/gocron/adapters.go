// Package gocron lets the schedulers of several processes share their jobs: each job runs on one of them at a time
// with gocron.WithDistributedLocker(jobLocks{session}), and all jobs run on one of them with
// gocron.WithDistributedElector(elector).
package gocron

import (
	"context"
	"errors"
	"net/url"
	"sync/atomic"

	"github.com/go-co-op/gocron/v2"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

var (
	_ gocron.Elector = (*jobElector)(nil)
	_ gocron.Locker  = jobLocks{}
)

// jobElector lets one scheduler run all jobs.
type jobElector struct {
	leading atomic.Pointer[context.Context] // nil: it does not lead
}

var errNotLeading = errors.New("another scheduler leads")

func (e *jobElector) IsLeader(context.Context) error {
	if ctx := e.leading.Load(); ctx == nil || (*ctx).Err() != nil {
		return errNotLeading
	}
	return nil
}

// run campaigns until ctx ends.
func (e *jobElector) run(ctx context.Context, client *clientv3.Client, name string) error {
	return concurrency.RunLeader(ctx, client, "jobs-leader", name, func(ctx context.Context) error {
		e.leading.Store(&ctx)
		defer e.leading.Store(nil)
		<-ctx.Done()
		return ctx.Err()
	}, concurrency.WithTTL(10))
}

// jobLocks lets each job run on one scheduler at a time. The others skip the run instead of waiting, because it would
// be done twice otherwise. Two things are not excluded: two runs of one job on the same scheduler, which gocron's
// singleton mode prevents, and a second run on a scheduler whose clock is behind by more than the job takes.
type jobLocks struct{ session *concurrency.Session }

func (l jobLocks) Lock(ctx context.Context, job string) (gocron.Lock, error) {
	// Without the escape, the job "a" would wait for the job "a/b".
	mutex := concurrency.NewMutex(l.session, "jobs/"+url.PathEscape(job))
	if err := mutex.TryLock(ctx); err != nil {
		return nil, err
	}
	return mutex, nil
}
