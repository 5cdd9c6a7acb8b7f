package docs

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/tests/docs/writes"
)

type queue struct {
	push func(context.Context, string) error
	pop  func(context.Context) (string, error)
}

func newQueue(client *clientv3.Client) queue {
	const head, tail = "queue/head", "queue/tail"
	slot := func(stm concurrency.STM, counter string) (key, next string) {
		n, _ := strconv.Atoi(stm.Get(counter))
		return fmt.Sprint("queue/items/", n), strconv.Itoa(n + 1)
	}
	push := func(ctx context.Context, item string) error {
		_, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
			key, next := slot(stm, tail)
			stm.Put(key, item)
			stm.Put(tail, next)
			return nil
		}, concurrency.WithAbortContext(ctx))
		return err
	}

	wait := func(ctx context.Context) error {
		_, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
			if key, _ := slot(stm, head); stm.Rev(key) == 0 {
				stm.Retry() // until there is an item
			}
			return nil
		}, concurrency.WithAbortContext(ctx))
		return err
	}
	take := func(ctx context.Context) (item string, err error) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second) // ctx must not cut the commit off
		defer cancel()
		_, err = concurrency.NewSTM(client, func(stm concurrency.STM) error {
			key, next := slot(stm, head)
			if stm.Rev(key) == 0 {
				return concurrency.ErrConflict // as if another consumer had been quicker
			}
			item = stm.Get(key)
			stm.Del(key)
			stm.Put(head, next)
			return nil
		}, concurrency.WithAbortContext(ctx), concurrency.WithMaxAttempts(1)) // retries would use up the timeout
		return item, err
	}
	popping := make(chan struct{}, 1) // concurrent pops would only conflict
	pop := func(ctx context.Context) (string, error) {
		select {
		case popping <- struct{}{}:
			defer func() { <-popping }()
		case <-ctx.Done():
			return "", ctx.Err()
		}
		for ctx.Err() == nil {
			item, err := take(ctx)
			timedOut := err == context.DeadlineExceeded // errors.Is could match an ErrCommitUnknown
			if !timedOut && !errors.Is(err, concurrency.ErrConflict) {
				return item, err
			}
			if err := wait(ctx); err != nil {
				return "", err
			}
		}
		return "", ctx.Err()
	}
	return queue{push, pop}
}

// fill pushes the numbers below n, and returns them.
func (q queue) fill(t *testing.T, n int) (items []string) {
	for i := range n {
		items = append(items, strconv.Itoa(i))
		require.NoError(t, q.push(t.Context(), items[i]))
	}
	return items
}

func TestQueue_IsOnThePageAndInTheExample(t *testing.T) {
	recipe := regexp.MustCompile(`(?ms)^\tconst head, tail .*?^\tpop := .*?^\t}$`)
	code := recipe.FindString(readFile(t, "internal/tests/docs/queue_test.go"))
	requireOnPage(t, "transactions.md", outdent(code))
	require.Equal(t, code, recipe.FindString(readFile(t, "example_test.go")))
}

// The timeouts end in each step of a pop, while the consumers compete for the items.
func TestQueue_TimeoutsLoseNoItem(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		producer, _ := etcd.Client()
		pushed := newQueue(producer).fill(t, 100)

		popped := make(chan string, 2*len(pushed))
		var consumers sync.WaitGroup
		for range 3 {
			client, network := etcd.Client()
			network.SetLatency(10 * time.Millisecond)
			q := newQueue(client)
			consumers.Go(func() {
				for poll := range 300 {
					ctx, cancel := context.WithTimeout(t.Context(), time.Duration(poll%20)*3*time.Millisecond)
					item, err := q.pop(ctx)
					cancel()
					if err == nil {
						popped <- item
					} else if err != context.DeadlineExceeded {
						t.Error(err)
					}
				}
			})
		}
		consumers.Wait()
		close(popped)

		var items []string
		for item := range popped {
			items = append(items, item)
		}
		require.ElementsMatch(t, pushed, items)
		require.Empty(t, etcdtest.Keys(t, producer, "queue/items/"))
	})
}

// A goroutine that has waited for the others of its process may have little time left.
func TestQueue_ShortPollGetsAWaitingItem(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, network := etcd.Client()
		q := newQueue(client)
		pushed := q.fill(t, 1)
		network.SetLatency(20 * time.Millisecond)

		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		item, err := q.pop(ctx)
		require.NoError(t, err)
		require.Equal(t, pushed[0], item)
	})
}

// The outage is longer than the timeout of take.
func TestQueue_PopOutlastsAnOutage(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, network := etcd.Client()
		q := newQueue(client)
		pushed := q.fill(t, 1)
		network.Stall(15 * time.Second)

		item, err := q.pop(t.Context())
		require.NoError(t, err)
		require.Equal(t, pushed[0], item)
	})
}

// A distant consumer loses each conflict. That must not use up the time that it has for a commit.
func TestQueue_ConsumerOutlastsConflicts(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		distant, network := etcd.Client()
		network.SetLatency(200 * time.Millisecond)
		near := newQueue(client)
		near.fill(t, 201)

		pop := etcdtest.Go(func() error {
			_, err := newQueue(distant).pop(t.Context())
			return err
		})
		for range 200 {
			_, err := near.pop(t.Context())
			require.NoError(t, err)
			time.Sleep(70 * time.Millisecond)
		}
		require.NoError(t, pop.Wait(t))
	})
}

// Goroutines that conflict would wait for their turns, or overload etcd, until a timeout cuts a commit off.
func TestQueue_GoroutinesDoNotConflict(t *testing.T) {
	writes.Run(t, "queue/head", func(t *testing.T, client *clientv3.Client, commits *writes.Faults) {
		q := newQueue(client)
		pushed := q.fill(t, 50)

		popped := make([]string, len(pushed))
		var consumers sync.WaitGroup
		for i := range popped {
			consumers.Go(func() {
				var err error
				popped[i], err = q.pop(t.Context())
				assert.NoError(t, err)
			})
		}
		consumers.Wait()
		require.ElementsMatch(t, pushed, popped)
		require.Equal(t, len(pushed), commits.Count())
	})
}

// The page warns of this.
func TestQueue_LateCommitRemovesTheItem(t *testing.T) {
	writes.Run(t, "queue/", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		q := newQueue(client)
		q.fill(t, 2)
		faults.DelayNext(time.Hour)
		_, err := q.pop(t.Context())
		require.ErrorIs(t, err, concurrency.ErrCommitUnknown)
		require.True(t, faults.Deliver(t))
		require.Len(t, etcdtest.Keys(t, client, "queue/items/"), 1)

		faults.Refuse()
		_, err = q.pop(t.Context())
		require.Equal(t, rpctypes.ErrPermissionDenied, err)
	})
}
