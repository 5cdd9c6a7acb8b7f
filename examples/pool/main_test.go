package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/examples/internal/service"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/tests/docs/writes"
)

type fencedStore struct {
	mu      sync.Mutex
	tokens  map[string]int64
	results map[string]string
	refused int
}

func (s *fencedStore) Write(job string, token int64, result string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if token < s.tokens[job] {
		s.refused++
		return errors.New("stale token")
	}
	s.tokens[job], s.results[job] = token, result
	return nil
}

// The first host loses its connection while it works, and writes its result after another host has done the job.
func TestPool_PausedHolder(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		store := &fencedStore{tokens: map[string]int64{}, results: map[string]string{}}
		ctx, cancel := context.WithCancel(t.Context())
		admin, _ := etcd.Client()
		for i := range 20 {
			if _, err := admin.Put(ctx, fmt.Sprintf("jobs/%d", i), "x"); err != nil {
				t.Fatal(err)
			}
		}
		var all sync.WaitGroup
		var once sync.Once
		for host := range 3 {
			client, network := etcd.Client()
			locks := concurrency.NewLocks(client, concurrency.WithTTL(10))
			defer service.Close(locks)
			p := pool{client, locks, store, func(context.Context, string) (string, error) {
				took := 5 * time.Second
				if host == 0 {
					once.Do(func() { network.Stall(time.Minute); took = 30 * time.Second }) // ignores its context
				}
				time.Sleep(took)
				return fmt.Sprint(host), nil
			}}
			for range 2 {
				all.Go(func() { p.work(ctx) })
			}
		}
		time.Sleep(5 * time.Minute)
		cancel()
		all.Wait()
		if len(store.results) != 20 || store.refused == 0 {
			t.Errorf("%d results, %d refused", len(store.results), store.refused)
		}
		if resp, err := admin.Get(context.Background(), "jobs/0"); err != nil || len(resp.Kvs) > 0 {
			t.Error(resp, err)
		}
	})
}

func TestPool_JobThatIsReplacedRunsAgain(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		_, err := client.Put(t.Context(), "jobs/a", "old")
		require.NoError(t, err)
		locks := concurrency.NewLocks(client)
		defer service.Close(locks)

		var inputs []string
		p := pool{client, locks, logStore{}, func(ctx context.Context, input string) (result string, err error) {
			inputs = append(inputs, input)
			if input == "old" {
				_, err = client.Put(ctx, "jobs/a", "new")
			}
			return "", err
		}}
		p.sweep(t.Context())
		p.sweep(t.Context())
		require.Equal(t, []string{"old", "new"}, inputs)
		require.Empty(t, etcdtest.Keys(t, client, jobPrefix))
	})
}

func TestPool_ShutdownCancelsTheJob(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		_, err := client.Put(t.Context(), "jobs/long", "x")
		require.NoError(t, err)
		locks := concurrency.NewLocks(client)
		defer service.Close(locks)
		ctx, shutDown := context.WithCancel(t.Context())
		defer shutDown()
		begin := time.Now()
		pool{client, locks, logStore{}, func(ctx context.Context, _ string) (string, error) {
			shutDown()
			return "", service.Sleep(ctx, time.Hour)
		}}.work(ctx)
		require.Less(t, time.Since(begin), time.Second)

		resp, err := client.Get(t.Context(), "jobs/long")
		require.NoError(t, err)
		require.Len(t, resp.Kvs, 1, "the job is left for another replica")
	})
}

func TestPool_ShutdownLogsNoWarning(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		var logged strings.Builder
		defer log.SetOutput(log.Writer())
		log.SetOutput(&logged)
		ctx, shutDown := context.WithCancel(t.Context())
		shutDown()
		pool{client: client}.sweep(ctx)
		require.Empty(t, logged.String())
	})
}

// The deletion of a job gets no response, and arrives when there is a new job of that name.
func TestPool_FaultyWrites(t *testing.T) {
	writes.Run(t, jobPrefix, func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		locks := concurrency.NewLocks(client)
		defer service.Close(locks)
		p := pool{client, locks, logStore{}, func(context.Context, string) (string, error) { return "", nil }}
		submit := func() {
			_, err := client.Put(t.Context(), "jobs/a", "")
			require.NoError(t, err)
		}
		submit()
		faults.DelayNext(time.Hour)
		begin := time.Now()
		require.Zero(t, p.sweep(t.Context()))
		require.Less(t, time.Since(begin), 5*time.Second, "the worker and the job were blocked")
		require.Equal(t, 1, p.sweep(t.Context()))
		submit()
		require.False(t, faults.Deliver(t))

		faults.Refuse()
		require.Zero(t, p.sweep(t.Context()), "so the worker pauses")
		require.Len(t, etcdtest.Keys(t, client, jobPrefix), 1, "the job is left for another replica")
	})
}
