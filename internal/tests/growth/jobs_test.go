package growth

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// A job is n things that wait or hold, until its context is canceled.
type job struct {
	t       *testing.T
	ctx     context.Context
	n       int
	client  *clientv3.Client
	outside *clientv3.Client
	session *concurrency.Session
	locks   *concurrency.Locks
	calls   sync.WaitGroup
}

func nameOf(i int) string { return fmt.Sprint("locks/", i) }

// each makes n calls, which return only when the job ends.
func (j *job) each(call func(i int) error) {
	for i := range j.n {
		j.calls.Go(func() {
			if err := call(i); j.ctx.Err() == nil {
				j.t.Errorf("a call has returned %v", err)
			}
		})
	}
}

// hold is the work under a lock.
func hold(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func (j *job) do(name string, opts ...concurrency.LockOption) error {
	return j.locks.Do(j.ctx, name, func(ctx context.Context, _ *concurrency.Held) error { return hold(ctx) }, opts...)
}

// block lets somebody else hold the first n names.
func (j *job) block(n int) {
	for i := range n {
		_, err := j.outside.Put(j.ctx, nameOf(i)+"/holder", "")
		require.NoError(j.t, err)
	}
}

// withOwnSession calls f with a new session.
func (j *job) withOwnSession(f func(*concurrency.Session) error) error {
	s, err := concurrency.NewSession(j.client)
	if err != nil {
		return err
	}
	defer s.Close()
	return f(s)
}

func (j *job) retry(keys ...string) error {
	_, err := concurrency.NewSTM(j.client, func(stm concurrency.STM) error {
		for _, key := range keys {
			stm.Get(key)
		}
		stm.Retry()
		return nil
	}, concurrency.WithPrefetch(keys...), concurrency.WithAbortContext(j.ctx))
	return err
}

var jobs = map[string]func(j *job){
	"Mutex/holders": func(j *job) {
		j.each(func(i int) error { return concurrency.NewMutex(j.session, nameOf(i)).Do(j.ctx, hold) })
	},
	"Mutex/waiters": func(j *job) {
		j.block(j.n)
		j.each(func(i int) error { return concurrency.NewMutex(j.session, nameOf(i)).Lock(j.ctx) })
	},
	"Mutex/queue": func(j *job) {
		j.each(func(int) error {
			return j.withOwnSession(func(s *concurrency.Session) error { return concurrency.NewMutex(s, nameOf(0)).Do(j.ctx, hold) })
		})
	},
	"LocalMutex/queue": func(j *job) {
		j.each(func(int) error { return concurrency.NewLocalMutex(j.session, nameOf(0)).Do(j.ctx, hold) })
	},
	"RWMutex/readers": func(j *job) {
		j.each(func(int) error { return concurrency.NewRWMutex(j.session, nameOf(0)).RDo(j.ctx, hold) })
	},
	"RWMutex/waiting readers": func(j *job) {
		j.block(1)
		j.each(func(int) error { return concurrency.NewRWMutex(j.session, nameOf(0)).RLock(j.ctx) })
	},
	"RWMutex/writers": func(j *job) {
		j.each(func(int) error { return concurrency.NewRWMutex(j.session, nameOf(0)).Do(j.ctx, hold) })
	},
	"Semaphore/holders": func(j *job) {
		j.each(func(int) error { return concurrency.NewSemaphore(j.session, nameOf(0), j.n).Do(j.ctx, hold) })
	},
	"Semaphore/queue": func(j *job) {
		j.each(func(int) error { return concurrency.NewSemaphore(j.session, nameOf(0), 5).Do(j.ctx, hold) })
	},
	"MultiMutex/queue": func(j *job) {
		j.each(func(i int) error { return concurrency.NewMultiMutex(j.session, nameOf(0), nameOf(i+1)).Do(j.ctx, hold) })
	},
	"MultiMutex/waiters": func(j *job) {
		j.block(j.n + 1)
		j.each(func(i int) error { return concurrency.NewMultiMutex(j.session, nameOf(0), nameOf(i+1)).Lock(j.ctx) })
	},
	"Locks/holders": func(j *job) { j.each(func(i int) error { return j.do(nameOf(i)) }) },
	"Locks/waiters": func(j *job) {
		j.block(j.n)
		j.each(func(i int) error { return j.do(nameOf(i)) })
	},
	"Locks/queue":   func(j *job) { j.each(func(int) error { return j.do(nameOf(0)) }) },
	"Locks/readers": func(j *job) { j.each(func(int) error { return j.do(nameOf(0), concurrency.Shared()) }) },
	"Locks/permits": func(j *job) { j.each(func(int) error { return j.do(nameOf(0), concurrency.Permits(j.n)) }) },
	"Locks/permits and waiters": func(j *job) {
		j.each(func(int) error { return j.do(nameOf(0), concurrency.Permits(j.n/2)) })
	},
	"RunLeader/candidates": func(j *job) {
		j.each(func(int) error {
			return concurrency.RunLeader(j.ctx, j.client, nameOf(0), "", func(ctx context.Context, _ *concurrency.Election) error { return hold(ctx) })
		})
	},
	"Election/observers": func(j *job) {
		j.block(1)
		j.each(func(int) error {
			leaders := concurrency.NewElection(j.session, nameOf(0)).Observe(j.ctx)
			<-leaders
			<-leaders
			return nil
		})
	},
	"Barrier/waiters": func(j *job) {
		require.NoError(j.t, concurrency.NewBarrier(j.outside, "barrier").Hold(j.ctx))
		j.each(func(int) error { return concurrency.NewBarrier(j.client, "barrier").Wait(j.ctx) })
	},
	"DoubleBarrier/participants": func(j *job) {
		j.each(func(int) error {
			return j.withOwnSession(func(s *concurrency.Session) error {
				return concurrency.NewDoubleBarrier(s, "barrier", j.n+1).Enter(j.ctx)
			})
		})
	},
	"Retry/transactions": func(j *job) { j.each(func(i int) error { return j.retry(nameOf(i)) }) },
	"Retry/keys": func(j *job) {
		keys := make([]string, j.n)
		for i := range keys {
			keys[i] = nameOf(i)
		}
		j.n = 1
		j.each(func(int) error { return j.retry(keys...) })
	},
}
