package main

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/examples/internal/service"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/tests/docs/writes"
)

type replica struct {
	shop
	network *concurrencytest.Network
}

// newReplica returns a replica whose warehouse takes the given time to respond.
func newReplica(t *testing.T, etcd *concurrencytest.Server, latency time.Duration) replica {
	client, network := etcd.Client()
	network.SetLatency(2 * time.Millisecond)
	locks := concurrency.NewLocks(client, concurrency.WithTTL(10))
	t.Cleanup(func() { service.Close(locks) })
	reserve := func(ctx context.Context, _, _ string, _ int64) error { return service.Sleep(ctx, latency) }
	return replica{shop{client, locks, reserve}, network}
}

func (r replica) post(order, item string) (status int) {
	w := httptest.NewRecorder()
	r.handler().ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/orders/"+order+"/items/"+item, nil))
	return w.Code
}

func TestShop_StatusCodes(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		slow, fast := newReplica(t, etcd, time.Hour), newReplica(t, etcd, 0)
		interrupted := make(chan int, 1)
		go func() { interrupted <- slow.post("a%2Fb", "book") }()
		time.Sleep(time.Second)
		require.Equal(t, http.StatusConflict, fast.post("a%2Fb", "pen"))
		require.Equal(t, http.StatusNoContent, fast.post("a", "pen"))
		require.Equal(t, http.StatusNoContent, fast.post("%ff", "pen"))
		require.Equal(t, http.StatusInternalServerError, <-interrupted)
		fast.network.Stall(time.Minute)
		require.Equal(t, http.StatusServiceUnavailable, fast.post("a", "ink"))
	})
}

// The work has begun, so the client must not be told that nothing has happened.
func TestShop_WorkThatFindsAnotherLockBusy(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		r := newReplica(t, etcd, 0)
		stock, err := r.locks.Acquire(t.Context(), "locks/stock")
		require.NoError(t, err)
		r.reserve = func(ctx context.Context, _, _ string, _ int64) error {
			_, err := r.locks.Acquire(ctx, "locks/stock", concurrency.MaxWait(0))
			return err
		}
		require.Equal(t, http.StatusInternalServerError, r.post("a", "book"))
		require.NoError(t, stock.Release(t.Context()))
	})
}

// Sessions are revoked or expire while requests hold and wait for locks. No confirmed item may be
// missing, and all replicas must serve again afterwards.
func TestShop_Survives100LostSessions(t *testing.T) {
	concurrencytest.Run(t, func(t *testing.T, etcd *concurrencytest.Server) {
		admin, _ := etcd.Client()
		var replicas []replica
		for range 3 {
			replicas = append(replicas, newReplica(t, etcd, 100*time.Millisecond))
		}
		// burst sends two requests for the order to each replica, and returns the confirmed items.
		burst := func(order, kind string, meanwhile func()) (confirmed []string) {
			var requests sync.WaitGroup
			var statuses [6]int
			for i := range statuses {
				requests.Go(func() { statuses[i] = replicas[i%3].post(order, fmt.Sprint(kind, i)) })
			}
			meanwhile()
			requests.Wait()
			for i, status := range statuses {
				if status == http.StatusNoContent {
					confirmed = append(confirmed, fmt.Sprint(kind, i))
				}
			}
			return confirmed
		}

		for round := range 100 {
			order, victim := fmt.Sprint(round), replicas[round%3]
			session, err := victim.locks.Session(t.Context())
			require.NoError(t, err)
			during := burst(order, "book", func() {
				time.Sleep(time.Duration(round) * 6 * time.Millisecond)
				if round%2 == 0 {
					victim.network.Stall(12 * time.Second)
					return
				}
				_, err := admin.Revoke(t.Context(), session.Lease())
				require.NoError(t, err)
			})
			time.Sleep(15 * time.Second)
			require.ErrorIs(t, session.Health(), concurrency.ErrSessionExpired)
			require.NoError(t, victim.locks.Health())
			after := burst(order, "pen", func() {})
			require.Len(t, after, 6, "round %d", round)

			stored, err := admin.Get(t.Context(), "orders/"+order)
			require.NoError(t, err)
			require.Subset(t, strings.Fields(string(stored.Kvs[0].Value)), append(during, after...))
		}
		leases, err := admin.Leases(t.Context())
		require.NoError(t, err)
		require.Len(t, leases.Leases, len(replicas))
	})
}

func TestShop_OpensItsSessionBeforeTheFirstProbe(t *testing.T) {
	client := etcdtest.New(t).Client(t)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	ctx, shutDown := context.WithCancel(t.Context())
	defer shutDown()
	running := etcdtest.Go(func() error { return run(ctx, service.Env{Client: client, Listener: listener}) })
	etcdtest.WaitLeases(t, client, 1)
	shutDown()
	require.NoError(t, running.Wait(t))
}

func TestShop_FaultyWrites(t *testing.T) {
	writes.Run(t, "orders/", func(t *testing.T, client *clientv3.Client, faults *writes.Faults) {
		locks := concurrency.NewLocks(client)
		defer service.Close(locks)
		r := replica{shop: shop{client, locks, func(context.Context, string, string, int64) error { return nil }}}
		faults.DelayNext(time.Hour)
		hung := make(chan int)
		go func() { hung <- r.post("a", "book") }()
		etcdtest.Eventually(t, func() bool { return faults.Count() > 0 }, "the write")
		next := r.post("a", "pen")
		require.Equal(t, http.StatusInternalServerError, <-hung)
		require.Equal(t, http.StatusNoContent, next, "a write gives up before the next caller does")
		faults.Deliver(t)
		require.Equal(t, "pen\n", string(etcdtest.Keys(t, client, "orders/a")[0].Value))

		faults.Refuse()
		require.Equal(t, http.StatusInternalServerError, r.post("a", "ink"))
		require.Equal(t, 3, faults.Count())
	})
}
