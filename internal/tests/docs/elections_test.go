package docs

import (
	"cmp"
	"context"
	"errors"
	"log"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest"
)

func lead(ctx context.Context, e *concurrency.Election, stepDown <-chan struct{}) error {
	jobCtx, stop := context.WithCancel(ctx)
	defer stop()
	done := make(chan error, 1)
	go func() {
		err := job(jobCtx)
		log.Print("the job has ended: ", err)
		done <- err
	}()
	select {
	case err := <-done:
		return cmp.Or(ctx.Err(), err)
	case <-stepDown:
		stop()
		<-done // so that the next leader does not overlap with the job
		return e.Resign(ctx)
	}
}

// job is what lead runs. The test sets it.
var job func(context.Context) error

func TestLead_StepsDownAndSurvivesALoss(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		jobs := make(chan struct{}, 1)
		job = func(ctx context.Context) error {
			select {
			case jobs <- struct{}{}:
			default:
				t.Error("two jobs run at once")
			}
			<-ctx.Done()
			time.Sleep(time.Second)
			<-jobs
			return errors.New("signal: killed")
		}
		replicas, stop := map[string]*etcdtest.Call{}, map[string]context.CancelFunc{}
		stepDown := map[string]chan struct{}{"a": make(chan struct{}), "b": make(chan struct{})}
		for _, name := range []string{"a", "b"} {
			client, _ := etcd.Client()
			ctx, cancel := context.WithCancel(t.Context())
			stop[name] = cancel
			replicas[name] = etcdtest.Go(func() error {
				return concurrency.RunLeader(ctx, client, "name", name, func(ctx context.Context, e *concurrency.Election) error {
					return lead(ctx, e, stepDown[name])
				})
			})
			etcdtest.Settle()
		}
		operator, _ := etcd.Client()
		leads := func(name string) (key string) {
			time.Sleep(5 * time.Second)
			candidates := etcdtest.WaitKeys(t, operator, "name/", 2)
			require.Equal(t, name, string(candidates[0].Value))
			require.Len(t, jobs, 1)
			return string(candidates[0].Key)
		}
		leads("a")
		stepDown["a"] <- struct{}{}
		leads("b")
		stepDown["b"] <- struct{}{}
		key := leads("a")

		// An eviction does not wait for the job, so the standby leaves first.
		stop["b"]()
		require.Equal(t, context.Canceled, replicas["b"].Wait(t))
		_, err := operator.Delete(t.Context(), key)
		require.NoError(t, err)
		require.NotEqual(t, key, string(etcdtest.WaitKeys(t, operator, "name/", 1)[0].Key))
		stop["a"]()
		require.Equal(t, context.Canceled, replicas["a"].Wait(t))
	})
}
