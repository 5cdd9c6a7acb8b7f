package bench

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/failover"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// service is the program of docs/guide.md, which here also campaigns and observes.
var service = program{name: ours.name, configure: configureService, prepare: prepareService}

func configureService(config *clientv3.Config) {
	config.DialTimeout = 5 * time.Second
	config.DialKeepAliveTime = 10 * time.Second
	config.DialKeepAliveTimeout = 5 * time.Second
	config.DialOptions = append(config.DialOptions, failover.DialOptions()...)
}

func prepareService(r *replica, _ bool) func(context.Context) error {
	options := []concurrency.SessionOption{
		concurrency.WithIdentity("replica/" + r.id),
		concurrency.WithTTL(30),
		concurrency.WithSafetyMargin(5 * time.Second),
	}
	var status concurrency.LeaderStatus
	r.leader = func() string { return status.Leader().Value }

	return func(ctx context.Context) error {
		locks := concurrency.NewLocks(r.client, options...)
		_ = locks.Health() // opens the session
		err := concurrency.RunLeader(ctx, r.client, fleetElection, r.id, r.lead, append(options, concurrency.WithStatus(&status))...)
		return errors.Join(err, locks.Close(ctx))
	}
}

// BenchmarkScaleService reports what the replicas of a [service] cost three members.
func BenchmarkScaleService(b *testing.B) {
	b.Run("auth=none", func(b *testing.B) {
		each(b, "replicas", []int{scaled(1000)}, func(b *testing.B, n int) {
			measureService(b, durable, n, starting, idling, reconnecting)
		})
	})
	b.Run("auth=password", func(b *testing.B) {
		each(b, "replicas", []int{scaled(50)}, func(b *testing.B, n int) {
			measureService(b, durablePassword, n, starting)
		})
	})
}

// measureService takes a fleet through the phases. As in [compareFleets], they run outside the sub-benchmarks.
func measureService(b *testing.B, s Setup, n int, phases ...phase) {
	f := newFleet(b, s, service, n, true)
	f.anyLeader = true // a reconnect that overloads the members can cost the leader its session
	for _, p := range phases {
		before := f.cluster.metrics(b)
		cost := p.measure(b, []*fleet{f})[0]
		after := f.cluster.metrics(b)

		etcdtest.WaitKeys(b, f.cluster.admin, fleetElection+"/", n)
		etcdtest.WaitLeases(b, f.cluster.admin, 2*n) // of the Locks and of RunLeader

		b.Run("phase="+p.name, func(b *testing.B) {
			b.Run("lib="+service.name, func(b *testing.B) {
				cost.report(b)
				b.ReportMetric((after.Requests-before.Requests)/float64(n)/cost.elapsed().Minutes(), "requests/replica/min")
				b.ReportMetric((after.Logins-before.Logins)/float64(n), "logins/replica")
				b.ReportMetric((after.Grants-before.Grants)/float64(n), "grants/replica")
				if after.ResidentMemory > 0 {
					b.ReportMetric(after.ResidentMemory, "resident-B")
				}
			})
		})
	}
}

// BenchmarkScaleServiceLogin reports what a login costs three members that have nothing else to do.
func BenchmarkScaleServiceLogin(b *testing.B) {
	each(b, "logins", []int{scaled(30)}, func(b *testing.B, n int) {
		c := startCluster(b, durablePassword)
		b.Run("lib=Authenticate", func(b *testing.B) {
			before := c.usage(b)
			for range n {
				_, err := c.admin.Authenticate(b.Context(), c.user, c.password)
				require.NoError(b, err)
			}
			b.ReportMetric(0, "ns/op") // suppresses the duration of all logins together
			b.ReportMetric(float64(c.usage(b).CPU-before.CPU)/float64(n), "server-ns/op")
		})
	})
}
