package main

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// A start is a call of the job.
type start struct {
	due   time.Time
	token int64
}

// reporting returns a cron whose job only reports that it has started.
func reporting(starts chan<- start) cron {
	return cron{time.Minute, nil, func(_ context.Context, leader *concurrency.Election, due time.Time) error {
		starts <- start{due, leader.Rev()}
		return nil
	}}
}

// campaign runs a replica until the test ends.
func campaign(t *testing.T, client *clientv3.Client, lead func(context.Context, *concurrency.Election) error) {
	replica := etcdtest.Go(func() error {
		return concurrency.RunLeader(t.Context(), client, "leader", "", lead, restart, concurrency.WithTTL(10))
	})
	t.Cleanup(func() { require.ErrorIs(t, replica.Wait(t), context.Canceled) })
}

// A leader has read when the next run is due. It continues just after its successor has done that run.
func TestCron_PausedLeader(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		starts, ended := make(chan start, 10), make(chan error, 10)
		paused, network := etcd.Client()
		campaign(t, paused, func(_ context.Context, leader *concurrency.Election) error {
			err := reporting(starts).lead(t.Context(), leader) // doesn't notice the loss, so only etcd can stop it
			ended <- err
			return err
		})
		first := <-starts
		successor, _ := etcd.Client()
		campaign(t, successor, reporting(starts).lead)

		time.Sleep(time.Second)
		network.Stall(time.Minute)
		for i := range 2 {
			next := <-starts
			require.Equal(t, time.Duration(i+1)*time.Minute, next.due.Sub(first.due), "a run was repeated or skipped")
			require.Greater(t, next.token, first.token)
		}
		require.ErrorIs(t, <-ended, concurrency.ErrGuardFailed)
	})
}

// A leader has stored the time of a run. Nobody repeats that run, but it takes place after a later one, and only the
// job's own guard or token can stop its write.
func TestCron_PausedLeaderRunsItsJobLate(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		starts, written := make(chan start, 10), make(chan bool, 10)
		paused, network := etcd.Client()
		c := cron{time.Minute, nil, func(_ context.Context, leader *concurrency.Election, due time.Time) error {
			guard := leader.IsLeader()
			starts <- start{due, leader.Rev()}
			network.Stall(90 * time.Second)
			time.Sleep(90 * time.Second)

			resp, err := paused.Txn(t.Context()).If(guard).Then(clientv3.OpPut("report", "late")).Commit()
			written <- assert.NoError(t, err) && resp.Succeeded
			return err
		}}
		campaign(t, paused, c.lead)
		late := <-starts
		successor, _ := etcd.Client()
		campaign(t, successor, reporting(starts).lead)

		require.False(t, <-written)
		require.Len(t, starts, 1, "runs during the pause")
		next := <-starts
		require.Equal(t, time.Minute, next.due.Sub(late.due))
		require.Greater(t, next.token, late.token)
	})
}
