package gocronlocks

import (
	"context"
	"testing"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/concurrencytest"
	"example.com/etcd/concurrency/examples/internal/service"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// withLocker starts a scheduler that has its own client and Locker.
func withLocker(t *testing.T, etcd *concurrencytest.Server) (gocron.Scheduler, *concurrencytest.Network) {
	client, network := etcd.Client()
	network.SetLatency(2 * time.Millisecond)
	locks := concurrency.NewLocks(client, concurrency.WithTTL(10))
	t.Cleanup(func() { service.Close(locks) })
	return scheduler(t, gocron.WithDistributedLocker(Locker{locks})), network
}

// withElector starts a scheduler that has its own client and Elector. The first one leads.
func withElector(t *testing.T, etcd *concurrencytest.Server) (gocron.Scheduler, *concurrencytest.Network) {
	client, network := etcd.Client()
	var elector Elector
	s := scheduler(t, gocron.WithDistributedElector(&elector))

	ahead := len(etcdtest.Keys(t, client, "leaders/gocron/"))
	running := etcdtest.Go(func() error { return elector.Run(t.Context(), client, "", s) })
	t.Cleanup(func() { require.ErrorIs(t, running.Wait(t), context.Canceled) })
	etcdtest.WaitKeys(t, client, "leaders/gocron/", ahead+1)
	etcdtest.Settle()
	return s, network
}
