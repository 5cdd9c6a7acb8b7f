// Command pool works through the jobs stored below jobs/ in etcd. Any number of replicas can run.
package main

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/examples/internal/service"
)

const jobPrefix = "jobs/"

func main() { service.Main(run, "locks/jobs/", jobPrefix) }

func run(ctx context.Context, env service.Env) error {
	locks := concurrency.NewLocks(env.Client, env.Options...)
	defer service.Close(locks)
	p := pool{env.Client, locks, logStore{}, func(_ context.Context, input string) (string, error) {
		return strings.ToUpper(input), nil
	}}
	var workers sync.WaitGroup
	defer workers.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for range 4 {
		workers.Go(func() { p.work(ctx) })
	}
	return service.Serve(ctx, env.Listener, http.NotFoundHandler(), locks.Health)
}

// A store keeps the results. Write has to fail for a token lower than the last one for the same job. That is enough only
// because a job reads nothing from the store. A read would have to store the token too, as in the example bank.
type store interface {
	Write(job string, token int64, result string) error
}

type logStore struct{}

func (logStore) Write(job string, token int64, result string) error {
	slog.Info("job done", "job", job, "token", token, "result", result)
	return nil
}

type pool struct {
	client  *clientv3.Client
	locks   *concurrency.Locks
	store   store
	process func(ctx context.Context, input string) (string, error)
}

// work runs one job after another until ctx is done. That cancels the running job, which stays in
// etcd for another replica.
func (p pool) work(ctx context.Context) {
	for ctx.Err() == nil {
		if p.sweep(ctx) == 0 {
			_ = service.Sleep(ctx, time.Second) // the loop checks ctx
		}
	}
}

// sweep runs every job that no other worker has locked, and returns how many are done.
func (p pool) sweep(ctx context.Context) (done int) {
	resp, err := p.client.Get(ctx, jobPrefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		if ctx.Err() == nil {
			slog.WarnContext(ctx, "cannot list jobs", "err", err)
		}
		return 0
	}
	for _, kv := range resp.Kvs {
		// In a long list, others have finished most jobs by now. A read costs etcd less than a lock.
		current, err := p.client.Get(ctx, string(kv.Key), clientv3.WithCountOnly())
		if err == nil && current.Count == 0 {
			continue
		}

		job := strings.TrimPrefix(string(kv.Key), jobPrefix)
		err = p.locks.Do(ctx, concurrency.Name("locks", "jobs", job), func(ctx context.Context, held *concurrency.Held) error {
			return p.runJob(ctx, held, job)
		}, concurrency.MaxWait(0))
		switch {
		case err == nil:
			done++
		case ctx.Err() != nil:
			return done
		case errors.Is(err, concurrency.ErrNotAcquired) && errors.Is(err, concurrency.ErrLocked):
			// Another worker has the job.
		default:
			slog.WarnContext(ctx, "job failed", "job", job, "err", err)
		}
	}
	return done
}

func (p pool) runJob(ctx context.Context, held *concurrency.Held, job string) error {
	input, err := p.client.Get(ctx, jobPrefix+job)
	if err != nil || len(input.Kvs) == 0 { // another worker may have finished it meanwhile
		return err
	}
	result, err := p.process(ctx, string(input.Kvs[0].Value))
	if err != nil {
		return err
	}
	if err := p.store.Write(job, held.Token(), result); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // a frozen member never responds
	defer cancel()
	// Whoever submits a job takes no lock, and may have replaced this one meanwhile.
	unchanged := clientv3.Compare(clientv3.ModRevision(jobPrefix+job), "=", input.Kvs[0].ModRevision)
	resp, err := p.client.Txn(ctx).If(held.IsOwner(), unchanged).Then(clientv3.OpDelete(jobPrefix + job)).Commit()
	if err == nil && !resp.Succeeded {
		return errors.New("the job was replaced, or its lock was lost")
	}
	return err
}
