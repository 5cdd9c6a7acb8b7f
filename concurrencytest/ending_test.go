package concurrencytest_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

// startEverything starts calls of every kind, and closes nothing. Of two clients that do so, one holds and one waits.
func startEverything(ctx context.Context, client *clientv3.Client) {
	ttl := concurrency.WithTTL(10)
	work := func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	}
	repeat := func(call func() error) {
		for call() == nil {
		}
	}

	locks := concurrency.NewLocks(client, ttl)
	go locks.Acquire(ctx, "never released")
	go locks.Do(ctx, "job", func(ctx context.Context, _ *concurrency.Held) error { return work(ctx) })
	for range 2 {
		go repeat(func() error {
			return locks.Do(ctx, "hot", func(context.Context, *concurrency.Held) error { return nil })
		})
		go repeat(func() error {
			_, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
				stm.Put("tally", stm.Get("tally")+"|")
				return nil
			}, concurrency.WithAbortContext(ctx))
			return err
		})
	}

	go concurrency.RunLeader(ctx, client, "leader", "value", work, ttl)
	go concurrency.LeadersOf(ctx, client, "leader")(func(concurrency.Leader, error) bool { return true })
	go func() {
		session, err := concurrency.NewSession(client, ttl)
		if err != nil {
			return
		}
		go concurrency.NewMutex(session, "mutex").Lock(ctx)
		go concurrency.NewMultiMutex(session, "a", "b").Lock(ctx)
		go concurrency.NewElection(session, "election").Lead(ctx, "value", work)
		go concurrency.NewLocalMutex(session, "local").Lock(ctx)
		concurrency.NewElection(session, "leader").Observe(ctx) // never read
		for range concurrency.NewElection(session, "election").Observe(ctx) {
		}
	}()
}

// If a goroutine is left at the end, the test binary panics.
func TestRun_MayEndAtAnyMoment(t *testing.T) {
	testsize.Large(t)
	type (
		server  = *concurrencytest.Server
		network = *concurrencytest.Network
	)
	for name, fault := range map[string]func(server, network){
		"healthy":    func(server, network) {},
		"latency":    func(_ server, n network) { n.SetLatency(3 * time.Second) },
		"stall":      func(_ server, n network) { n.Stall(10000 * time.Hour) },
		"disconnect": func(_ server, n network) { n.Disconnect() },
		"restart":    func(s server, _ network) { s.Restart(time.Second) },
		"outage":     func(s server, _ network) { s.Restart(time.Hour) },
	} {
		for _, ms := range []time.Duration{0, 150, 450, 2000, 2150, 4000, 7000, 15000} {
			end := ms * time.Millisecond
			for _, canceled := range []bool{true, false} {
				t.Run(fmt.Sprintf("%s/%v/canceled=%t", name, end, canceled), func(t *testing.T) {
					t.Parallel()
					concurrencytest.Run(t, func(t *testing.T, etcd server) {
						ctx := context.Background()
						if canceled {
							ctx = t.Context()
						}
						near, nearNetwork := etcd.Client()
						far, farNetwork := etcd.Client()
						nearNetwork.SetLatency(100 * time.Millisecond)
						farNetwork.SetLatency(200 * time.Millisecond)
						startEverything(ctx, near)
						startEverything(ctx, far)
						time.AfterFunc(2*time.Second, func() { fault(etcd, nearNetwork) })
						time.Sleep(end)
					})
				})
			}
		}
	}
}

func TestRun_MayEndWhileCloseWaitsForAHolder(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		locks := concurrency.NewLocks(client)
		if _, err := locks.Acquire(t.Context(), "never released"); err != nil {
			t.Fatal(err)
		}
		go locks.Close(context.Background())
		time.Sleep(time.Second)
	})
}

func TestRun_EndDoesNotFireTimersOfTheTest(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		if _, err := concurrency.NewLocks(client).Acquire(t.Context(), "never released"); err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(50*time.Millisecond, func() { t.Error("the timer has fired") })
	})
}
