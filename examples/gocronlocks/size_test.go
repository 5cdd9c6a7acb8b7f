package gocronlocks

import (
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

// requireEachJobRunsOnce gives all schedulers the same 1,000 jobs, which are due at the same moment.
func requireEachJobRunsOnce(t *testing.T, schedulers ...gocron.Scheduler) {
	t.Helper()
	var runs [1000]atomic.Int64
	due := gocron.OneTimeJob(gocron.OneTimeJobStartDateTime(time.Now().Add(time.Second)))
	for i := range runs {
		task := gocron.NewTask(func() {
			time.Sleep(2 * time.Second)
			runs[i].Add(1)
		})
		for _, s := range schedulers {
			_, err := s.NewJob(due, task, gocron.WithName(strconv.Itoa(i)))
			require.NoError(t, err)
		}
	}

	time.Sleep(10 * time.Second)
	for i := range runs {
		require.EqualValues(t, 1, runs[i].Load(), "runs of job %d", i)
	}
}

// In virtual time, load doesn't slow etcd down. TestLocker_LogsARunThatMayBeLost shows what happens if it does.
func TestLocker_AThousandJobs(t *testing.T) {
	testsize.Large(t)
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		first, _ := withLocker(t, etcd)
		second, _ := withLocker(t, etcd)
		requireEachJobRunsOnce(t, first, second)

		admin, _ := etcd.Client()
		require.Empty(t, etcdtest.Keys(t, admin, ""))
	})
}

func TestElector_AThousandJobs(t *testing.T) {
	testsize.Large(t)
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		first, _ := withElector(t, etcd)
		second, _ := withElector(t, etcd)
		requireEachJobRunsOnce(t, first, second)
	})
}
