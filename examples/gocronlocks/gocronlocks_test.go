package gocronlocks

import (
	"context"
	"log"
	"strings"
	"testing"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/tests/docs/writes"
)

// scheduler starts a scheduler that runs until the test ends.
func scheduler(t *testing.T, opts ...gocron.SchedulerOption) gocron.Scheduler {
	t.Helper()
	s, err := gocron.NewScheduler(opts...)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Shutdown()) })
	s.Start()
	return s
}

// receive waits for a value, and fails the test if none arrives.
func receive[T any](t *testing.T, ch <-chan T) (v T) {
	t.Helper()
	call := etcdtest.Go(func() error { v = <-ch; return nil })
	require.NoError(t, call.Wait(t))
	return v
}

// A job that runs on one scheduler does not run on another, which does not wait. Later it does.
func TestLocker_SkipsARunningJob(t *testing.T) { concurrencytest.Run(t, skipsARunningJob) }

func skipsARunningJob(t *testing.T, etcd *concurrencytest.Server) {
	client, _ := etcd.Client()
	begins, end, refused := make(chan int), make(chan struct{}), make(chan error)
	run := func(i int) func() {
		locks := concurrency.NewLocks(client)
		t.Cleanup(func() { require.NoError(t, locks.Close(context.Background())) })
		s := scheduler(t, gocron.WithDistributedLocker(Locker{locks}))
		return func() {
			_, err := s.NewJob(
				gocron.OneTimeJob(gocron.OneTimeJobStartImmediately()),
				gocron.NewTask(func() { begins <- i; <-end }),
				gocron.WithName("report"),
				gocron.WithEventListeners(gocron.AfterLockError(func(_ uuid.UUID, _ string, err error) { refused <- err })),
			)
			require.NoError(t, err)
		}
	}
	first, second := run(1), run(2)
	first()
	require.Equal(t, 1, receive(t, begins))
	etcdtest.WaitKeys(t, client, "locks/gocron/report/", 1)
	second()
	require.ErrorIs(t, receive(t, refused), concurrency.ErrLocked)
	close(end)
	etcdtest.WaitKeys(t, client, "locks/gocron/report/", 0)
	second()
	require.Equal(t, 2, receive(t, begins))
	etcdtest.WaitKeys(t, client, "locks/gocron/report/", 0)
}

// gocron unlocks with the context of the job, which a shutdown has canceled.
func TestLocker_ShutdownAndRefusal(t *testing.T) {
	writes.Run(t, "locks/gocron/", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		locks := concurrency.NewLocks(client)
		defer locks.Close(context.Background())
		ctx, shutDown := context.WithCancel(t.Context())
		defer shutDown()
		held, err := Locker{locks}.Lock(ctx, "report")
		require.NoError(t, err)
		shutDown()
		require.NoError(t, held.Unlock(ctx))
		etcdtest.WaitKeys(t, client, "locks/gocron/", 0)

		faults.Refuse()
		_, err = Locker{locks}.Lock(t.Context(), "report")
		require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)
	})
}

func TestLocker_LogsARunThatMayBeLost(t *testing.T) {
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)

	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, network := etcd.Client()
		locker := Locker{concurrency.NewLocks(client)}
		defer locker.Locks.Close(context.Background())

		held, err := locker.Lock(t.Context(), "report")
		require.NoError(t, err)
		_, err = locker.Lock(t.Context(), "report")
		require.ErrorIs(t, err, concurrency.ErrLocked)
		require.NoError(t, held.Unlock(t.Context()))
		require.Empty(t, logged.String())

		network.Stall(2 * time.Second)
		_, err = locker.Lock(t.Context(), "report")
		require.ErrorIs(t, err, concurrency.ErrUnavailable)
		require.Contains(t, logged.String(), "skipping a run job=report")
	})
}

// spyElector reports the results of IsLeader.
type spyElector struct {
	*Elector
	results chan error
}

func (a spyElector) IsLeader(ctx context.Context) error {
	err := a.Elector.IsLeader(ctx)
	select {
	case a.results <- err:
	case <-ctx.Done():
	}
	return err
}

// Jobs run on the scheduler that leads, and on no other.
func TestElector_OnlyTheLeaderRunsJobs(t *testing.T) {
	client := etcdtest.New(t).Client(t)
	elector := spyElector{&Elector{}, make(chan error)}
	s := scheduler(t, gocron.WithDistributedElector(elector))
	ran := make(chan struct{}, 1)
	_, err := s.NewJob(gocron.DurationJob(time.Millisecond), gocron.NewTask(func() {
		select {
		case ran <- struct{}{}:
		default:
		}
	}))
	require.NoError(t, err)
	require.Equal(t, errNotLeading, receive(t, elector.results))
	require.Equal(t, errNotLeading, receive(t, elector.results), "the job was due before, and was not run")
	require.Empty(t, ran)

	ctx, cancel := context.WithCancel(t.Context())
	ended := etcdtest.Go(func() error { return elector.Run(ctx, client, "host-1", s) })
	for receive(t, elector.results) != nil {
		etcdtest.Keys(t, client, "leaders/gocron/")
	}
	receive(t, ran)
	cancel()
	require.Equal(t, context.Canceled, ended.Wait(t))
	etcdtest.WaitKeys(t, client, "leaders/gocron/", 0)
}

// If the leader resigned first, the next one could start a job that is still running here.
func TestElector_ShutdownStopsTheJobsBeforeItResigns(t *testing.T) {
	client := etcdtest.New(t).Client(t)
	var elector Elector
	s := scheduler(t, gocron.WithDistributedElector(&elector), gocron.WithStopTimeout(time.Minute))
	ctx, shutDown := context.WithCancel(t.Context())
	defer shutDown()
	ended := etcdtest.Go(func() error { return elector.Run(ctx, client, "host-1", s) })
	etcdtest.Eventually(t, func() bool { return elector.IsLeader(ctx) == nil }, "the leadership")

	began, canceled := make(chan struct{}), make(chan struct{})
	job, finish := context.WithCancel(t.Context())
	defer finish()
	_, err := s.NewJob(gocron.OneTimeJob(gocron.OneTimeJobStartImmediately()), gocron.NewTask(func(ctx context.Context) {
		close(began)
		<-ctx.Done()
		close(canceled)
		<-job.Done()
	}))
	require.NoError(t, err)
	receive(t, began)
	shutDown()
	select {
	case <-canceled:
	case <-ended.Done():
		t.Fatal("the leader has resigned while its job runs")
	}
	etcdtest.RequireBlocked(t, ended)
	require.Len(t, etcdtest.Keys(t, client, "leaders/gocron/"), 1)
	finish()
	require.Equal(t, context.Canceled, ended.Wait(t))
	etcdtest.WaitKeys(t, client, "leaders/gocron/", 0)
}
