package docs

import (
	"context"
	"log"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/internal/etcdtest"
)

func elect(ctx context.Context, client *clientv3.Client, work func(context.Context, *concurrency.Election) error) {
	term := func() error {
		s, err := concurrency.NewSession(client, concurrency.WithTTL(30), concurrency.WithSafetyMargin(5*time.Second))
		if err != nil {
			return err
		}
		defer s.Close() // resigns too
		e := concurrency.NewElection(s, "leaders/cleaner")
		if err := e.Campaign(ctx, "host-1"); err != nil {
			return err
		}
		leading, stop := context.WithCancel(e.Ctx()) // ends with the leadership
		defer stop()
		defer context.AfterFunc(ctx, stop)() // and at shutdown
		return work(leading, e)
	}
	for ctx.Err() == nil {
		log.Print("not leading: ", term())
		time.Sleep(time.Second)
	}
}

func TestLoop(t *testing.T) {
	concurrencytest.TestElectionLoop(t, 30, func(ctx context.Context, client *clientv3.Client, name string, work func(context.Context) error) error {
		elect(ctx, client, func(ctx context.Context, _ *concurrency.Election) error { return work(ctx) })
		return nil
	})
}

// outage is much longer than the TTL of elect.
const outage = 100 * time.Second

// One replica leads when the outage begins, one waits, and one starts during it. Each has to lead afterwards.
func TestElect_OutlastsAnOutage(t *testing.T) {
	for _, leasesSurvive := range []bool{false, true} {
		concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
			var clients []*clientv3.Client
			var networks []*concurrencytest.Network
			for range 3 {
				client, network := etcd.Client()
				clients, networks = append(clients, client), append(networks, network)
			}
			var working atomic.Int32
			var replicas sync.WaitGroup
			leaders := make(chan context.CancelFunc, 10)
			start := func(client *clientv3.Client) {
				ctx, shutDown := context.WithCancel(t.Context())
				replicas.Go(func() {
					elect(ctx, client, func(ctx context.Context, _ *concurrency.Election) error {
						assert.EqualValues(t, 1, working.Add(1), "leaders at once")
						defer working.Add(-1)
						leaders <- shutDown
						<-ctx.Done()
						time.Sleep(2 * time.Second)
						return ctx.Err()
					})
				})
				etcdtest.Settle()
			}
			t.Cleanup(replicas.Wait)
			start(clients[0])
			start(clients[1])
			<-leaders

			if leasesSurvive {
				replicas.Go(func() { etcd.Restart(outage) })
			} else {
				for _, network := range networks {
					network.Stall(outage)
				}
			}
			time.Sleep(time.Second)
			start(clients[2])
			time.Sleep(outage - 2*time.Second)
			require.Zero(t, working.Load())

			for _, within := range []time.Duration{40 * time.Second, 3 * time.Second, 3 * time.Second} {
				select {
				case shutDown := <-leaders:
					time.Sleep(5 * time.Second)
					shutDown()
				case <-time.After(within):
					require.FailNow(t, "nobody leads")
				}
			}
			replicas.Wait()
			require.Empty(t, etcdtest.Keys(t, clients[0], "leaders/"))
		})
	}
}

// This is why the loop opens a new session after any error.
func TestCampaign_KeepsFailingAfterAnOutage(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		client, _ := etcd.Client()
		var elections []*concurrency.Election
		for range 2 {
			s, err := concurrency.NewSession(client, concurrency.WithTTL(30))
			require.NoError(t, err)
			defer s.Close()
			elections = append(elections, concurrency.NewElection(s, "name"))
		}
		require.NoError(t, elections[0].Campaign(t.Context(), ""))
		waiting := etcdtest.Go(func() error { return elections[1].Campaign(t.Context(), "") })
		etcdtest.Settle()
		etcd.Restart(outage)
		require.Equal(t, concurrency.ErrSessionExpired, waiting.Wait(t))
		time.Sleep(time.Minute)
		require.Error(t, elections[1].Campaign(t.Context(), ""))
	})
}
