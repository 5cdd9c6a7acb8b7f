package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/tests/docs/writes"
)

var restart = concurrency.WithRestart(func(error) {})

// Every run is done once and in order, although a leader loses its connection now and then.
func TestCron_RunsOnceEveryMinute(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		type run struct {
			replica int
			due     time.Time
		}
		runs := make(chan run, 1000)
		ended := make(chan error, 3)
		ctx, cancel := context.WithCancel(t.Context())
		var networks []*concurrencytest.Network
		for i := range 3 {
			client, network := etcd.Client()
			networks = append(networks, network)
			go func() {
				c := cron{time.Minute, nil, func(_ context.Context, _ *concurrency.Election, due time.Time) error {
					runs <- run{i, due}
					return nil
				}}
				ended <- concurrency.RunLeader(ctx, client, "leader", fmt.Sprint(i), c.lead, restart, concurrency.WithTTL(10))
			}()
		}
		last := <-runs
		for n := range 60 {
			if n%10 == 9 {
				networks[last.replica].Stall(90 * time.Second)
			}
			next := <-runs
			if !next.due.Equal(last.due.Add(time.Minute)) {
				t.Errorf("the run of %v was followed by the run of %v", last.due, next.due)
			}
			if n%10 == 9 && next.replica == last.replica {
				t.Error("no other replica took over")
			}
			last = next
		}
		// All replicas stop soon, even if no server can be reached.
		for _, n := range networks {
			n.Stall(time.Hour)
		}
		begin := time.Now()
		cancel()
		for range 3 {
			if err := <-ended; !errors.Is(err, context.Canceled) {
				t.Errorf("a replica ended with %v", err)
			}
		}
		if d := time.Since(begin); d > 5*time.Second {
			t.Errorf("the shutdown took %v", d)
		}
	})
}

// The connection breaks a little later in each run, so in some runs it breaks during the commit.
func TestCron_SurvivesAnUnknownCommit(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, network := etcd.Client()
		network.SetLatency(20 * time.Millisecond)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var runs []time.Time
		unknown := 0
		trace := concurrency.WithSTMTrace(&concurrency.Trace{Attempt: func(a concurrency.Attempt) {
			if errors.Is(a.Err, concurrency.ErrCommitUnknown) {
				unknown++
			}
		}})
		c := cron{time.Minute, []concurrency.STMOption{trace}, func(_ context.Context, _ *concurrency.Election, due time.Time) error {
			if runs = append(runs, due); len(runs) == 10 {
				cancel()
				return nil
			}
			offset := time.Duration(len(runs)) * 5 * time.Millisecond
			time.AfterFunc(time.Until(due.Add(time.Minute+offset)), network.Disconnect)
			return nil
		}}
		require.Equal(t, context.Canceled, concurrency.RunLeader(ctx, client, "leader", "", c.lead, restart))
		require.Positive(t, unknown)
		require.IsIncreasing(t, runs, "a run was repeated")
		skipped := int(runs[len(runs)-1].Sub(runs[0])/time.Minute) + 1 - len(runs)
		require.LessOrEqual(t, skipped, unknown)
	})
}

// A commit gets no response, and arrives two runs later.
func TestCron_SurvivesALateCommit(t *testing.T) {
	writes.Run(t, lastRunKey, func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		runs := 0
		c := cron{time.Minute, nil, func(_ context.Context, _ *concurrency.Election, due time.Time) error {
			require.Less(t, time.Since(due), 15*time.Second)
			if runs++; runs == 3 {
				require.False(t, faults.Deliver(t))
				cancel()
			}
			return nil
		}}
		faults.DelayNext(time.Hour)
		require.ErrorIs(t, concurrency.RunLeader(ctx, client, "leader", "", c.lead, restart), context.Canceled)
	})
}

// A replica that can't write makes way for one that may be able to.
func TestCron_ResignsAfterAPermanentError(t *testing.T) {
	writes.Run(t, lastRunKey, func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		faults.Refuse()
		err := concurrency.RunLeader(ctx, client, "leader", "", cron{interval: time.Minute}.lead, concurrency.WithRestart(func(err error) {
			require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)
			require.Empty(t, etcdtest.Keys(t, client, "leader/"))
			cancel()
		}))
		require.ErrorIs(t, err, context.Canceled)
	})
}

func TestCron_OnADistantServer(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, network := etcd.Client()
		network.SetLatency(1100 * time.Millisecond)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		c := cron{time.Minute, nil, func(context.Context, *concurrency.Election, time.Time) error {
			cancel()
			return nil
		}}
		require.ErrorIs(t, concurrency.RunLeader(ctx, client, "leader", "", c.lead, restart), context.Canceled)
	})
}

// A leader whose clock was a year ahead has stored the time of its last run.
func TestCron_WarnsOfALastRunInTheFuture(t *testing.T) {
	var logs bytes.Buffer
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logs)
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		_, err := client.Put(t.Context(), lastRunKey, time.Now().AddDate(1, 0, 0).Format(time.RFC3339))
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), 6*time.Minute)
		defer cancel()
		c := cron{time.Minute, nil, func(context.Context, *concurrency.Election, time.Time) error {
			cancel()
			return nil
		}}
		leader := etcdtest.Go(func() error { return concurrency.RunLeader(ctx, client, "leader", "", c.lead, restart) })
		time.Sleep(3 * time.Minute)
		require.NoError(t, ctx.Err(), "the job has run")
		_, err = client.Delete(t.Context(), lastRunKey)
		require.NoError(t, err)
		<-ctx.Done()
		require.ErrorIs(t, leader.Wait(t), context.Canceled)
	})
	require.Contains(t, logs.String(), "key="+lastRunKey)
}
