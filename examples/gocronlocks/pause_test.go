package gocronlocks

import (
	"context"
	"testing"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/concurrencytest"
)

// A run is a call of the job "report". It ignores its context.
type run struct {
	ctx    context.Context
	finish func()
}

// tryRun makes the job due on s. It returns nil if s skips the run.
func tryRun(t *testing.T, s gocron.Scheduler) *run {
	t.Helper()
	started := make(chan *run, 1)
	task := gocron.NewTask(func(ctx context.Context) {
		running, finish := context.WithCancel(t.Context())
		started <- &run{ctx, finish}
		<-running.Done()
	})
	_, err := s.NewJob(gocron.OneTimeJob(gocron.OneTimeJobStartImmediately()), task, gocron.WithName("report"))
	require.NoError(t, err)

	select {
	case r := <-started:
		return r
	case <-time.After(2 * time.Second):
		return nil
	}
}

func TestLocker_PausedHolder(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		paused, network := withLocker(t, etcd)
		successor, _ := withLocker(t, etcd)
		late := tryRun(t, paused)
		require.NotNil(t, late)

		network.Stall(20 * time.Second)
		require.Nil(t, tryRun(t, successor), "runs are skipped until the lease has expired")
		time.Sleep(10 * time.Second)
		next := tryRun(t, successor)
		require.NotNil(t, next, "the successor runs the job beside the paused holder")

		time.Sleep(10 * time.Second)
		require.NoError(t, late.ctx.Err(), "a loss of the lock stops no job")
		late.finish()
		time.Sleep(time.Second)
		require.Nil(t, tryRun(t, paused), "the late Unlock leaves the successor's lock alone")

		next.finish()
		time.Sleep(time.Second)
		require.NotNil(t, tryRun(t, paused), "the former holder takes part again")
	})
}

func TestElector_PausedLeader(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		paused, network := withElector(t, etcd)
		successor, _ := withElector(t, etcd)
		late := tryRun(t, paused)
		require.NotNil(t, late)

		network.Stall(20 * time.Second)
		require.Nil(t, tryRun(t, successor), "runs are skipped until the lease has expired")
		time.Sleep(10 * time.Second)
		require.NotNil(t, tryRun(t, successor), "the successor runs the job beside the paused leader")
		require.Nil(t, tryRun(t, paused), "the former leader starts no job, even before it hears from etcd")

		time.Sleep(10 * time.Second)
		require.NoError(t, late.ctx.Err(), "a loss of the leadership stops no job")
		require.Nil(t, tryRun(t, paused), "the former leader waits for its turn")
	})
}
