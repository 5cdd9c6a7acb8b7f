package api_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestLeaderStatus_NamesWorkThatHangs(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		var status concurrency.LeaderStatus
		err := concurrency.RunLeader(t.Context(), c, "job", "v", func(ctx context.Context) error {
			network.Stall(11 * time.Second)
			time.Sleep(time.Minute)
			require.ErrorIs(t, status.Health(), concurrency.ErrStillWorking)
			require.ErrorContains(t, status.Health(), "election: the work has not returned")
			require.ErrorIs(t, status.Health(), concurrency.ErrDeadline)
			return errWork
		}, concurrency.WithTTL(10), concurrency.WithStatus(&status))
		require.Equal(t, errWork, err)
	})
}

func TestLeaderStatus_DoesNotBlameTheWorkForASlowResignation(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		var status concurrency.LeaderStatus
		health := make(chan error, 1)
		require.NoError(t, concurrency.RunLeader(t.Context(), c, "job", "v", func(context.Context) error {
			network.Stall(2 * time.Second)
			time.AfterFunc(time.Second, func() { health <- status.Health() })
			return nil
		}, concurrency.WithStatus(&status)))
		require.EqualError(t, <-health, "concurrency: not a candidate in the election: election: not leader")
	})
}

// requireAlive plays a liveness probe for the duration d.
func requireAlive(t *testing.T, status *concurrency.LeaderStatus, d time.Duration) {
	t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		synctest.Wait() // work that stops at once takes no time
		require.NotErrorIs(t, status.Health(), concurrency.ErrStillWorking)
	}
}

func TestLeaderStatus_StillWorkingUntilTheWorkReturns(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var status concurrency.LeaderStatus
		keys, hang := make(chan string, 2), make(chan struct{})
		call := etcdtest.Go(func() error {
			return concurrency.RunLeader(ctx, c, "job", "v", func(ctx context.Context, e *concurrency.Election) error {
				keys <- e.Key()
				<-ctx.Done()
				<-hang
				return ctx.Err()
			}, concurrency.WithStatus(&status))
		})
		requireAlive(t, &status, time.Second)

		_, err := c.Delete(t.Context(), <-keys)
		require.NoError(t, err)
		time.Sleep(time.Minute)
		assert.ErrorIs(t, status.Health(), concurrency.ErrStillWorking)
		assert.ErrorIs(t, status.Health(), concurrency.ErrKeyDeleted)

		close(hang)
		requireAlive(t, &status, time.Second)
		require.NoError(t, status.Health())
		stop()
		require.Equal(t, context.Canceled, call.Wait(t))
		require.NotErrorIs(t, status.Health(), concurrency.ErrStillWorking)
	})
}

func TestLeaderStatus_NotStillWorkingInAnOutage(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		leader, stopLeader := runWithStatus(t, c, "leader")
		defer stopLeader()
		follower, stopFollower := runWithStatus(t, c, "follower")
		defer stopFollower()
		require.True(t, leader.Leading())

		network.Stall(time.Minute)
		for range 25 {
			requireAlive(t, leader, time.Second)
			requireAlive(t, follower, time.Second)
		}
		require.Error(t, leader.Health())
		require.Error(t, follower.Health())
	})
}

func TestLeaderStatus_NotStillWorkingInABackoff(t *testing.T) {
	t.Parallel()
	for name, work := range map[string]func(context.Context, *concurrency.Election, *concurrency.LeaderStatus) error{
		"failure": func(context.Context, *concurrency.Election, *concurrency.LeaderStatus) error { return errWork },
		"error of Health": func(ctx context.Context, e *concurrency.Election, status *concurrency.LeaderStatus) error {
			_ = e.Resign(context.WithoutCancel(ctx))
			return status.Health()
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, c, _ := remote(b)
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				var status concurrency.LeaderStatus
				reports := 0
				restart := concurrency.WithRestart(func(error) {
					assert.Error(t, status.Health())
					assert.NotErrorIs(t, status.Health(), concurrency.ErrStillWorking)
					if reports++; reports == 3 {
						stop()
					}
				})
				err := concurrency.RunLeader(ctx, c, "job", "v", func(ctx context.Context, e *concurrency.Election) error {
					return work(ctx, e, &status)
				}, concurrency.WithStatus(&status), restart)
				require.Equal(t, context.Canceled, err)
			})
		})
	}
}

// A program may stop one job with the error of another job's Health.
func TestLeaderStatus_NotStillWorkingByTheCauseOfAContext(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		ctx, stop := context.WithCancelCause(t.Context())
		defer stop(nil)
		var status concurrency.LeaderStatus
		call := etcdtest.Go(func() error {
			return concurrency.RunLeader(ctx, c, "job", "v", func(ctx context.Context) error {
				<-ctx.Done()
				return ctx.Err()
			}, concurrency.WithStatus(&status))
		})
		etcdtest.Eventually(t, status.Leading, "the term")

		network.Stall(2 * time.Second)
		stop(concurrency.ErrStillWorking)
		requireAlive(t, &status, time.Second)
		require.Error(t, call.Wait(t))
	})
}

func TestLeaderStatus_NotStillWorkingAfterAPanic(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		var status concurrency.LeaderStatus
		health := make(chan error, 1)
		require.PanicsWithValue(t, "work", func() {
			_ = concurrency.RunLeader(t.Context(), c, "job", "v", func(context.Context) error {
				network.Stall(2 * time.Second)
				time.AfterFunc(time.Second, func() { health <- status.Health() })
				panic("work")
			}, concurrency.WithStatus(&status))
		})
		require.NotErrorIs(t, <-health, concurrency.ErrStillWorking)
	})
}
