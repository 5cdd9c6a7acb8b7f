package promlocks_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/adapters/promlocks"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// A replica is a process that exports metrics.
type replica struct {
	client   *clientv3.Client
	network  *virtual.Network
	faults   *fault.Faults
	registry *prometheus.Registry
	trace    *concurrency.Trace
	locks    *concurrency.Locks
}

func newReplica(b *virtual.Bubble, name string) *replica {
	faults, opts := fault.Intercept()
	r := &replica{faults: faults, registry: prometheus.NewPedanticRegistry()}
	r.client, r.network = b.Client(name, opts...)
	r.trace = promlocks.Trace(r.registry, nil)
	r.locks = concurrency.NewLocks(r.client, concurrency.WithTTL(10), concurrency.WithTrace(r.trace))
	b.T().Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = r.locks.Close(ctx) // some tests end during an outage
	})
	return r
}

func (r *replica) revokeSession(t *testing.T) {
	session, err := r.locks.Session(t.Context())
	if assert.NoError(t, err) {
		_, err = r.client.Revoke(t.Context(), session.Lease())
		assert.NoError(t, err)
	}
}

// scrape returns all gauges and counters by series, such as lock_held{name="a"}.
func scrape(t *testing.T, registry *prometheus.Registry, targetLabels ...string) map[string]float64 {
	t.Helper()
	families, err := registry.Gather()
	require.NoError(t, err)
	values := map[string]float64{}
	for _, family := range families {
		for _, metric := range family.GetMetric() {
			series, labels := family.GetName(), slices.Clone(targetLabels)
			for _, label := range metric.GetLabel() {
				labels = append(labels, fmt.Sprintf("%s=%q", label.GetName(), label.GetValue()))
			}
			if len(labels) > 0 {
				series += "{" + strings.Join(labels, ",") + "}"
			}
			if metric.GetHistogram() == nil {
				values[series] = metric.GetGauge().GetValue() + metric.GetCounter().GetValue()
			}
		}
	}
	return values
}

// value returns the value of a series, which must exist.
func value(t *testing.T, registry *prometheus.Registry, series string) float64 {
	t.Helper()
	values := scrape(t, registry)
	require.Contains(t, values, series)
	return values[series]
}
