package api_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestRenewal_ThroughEtcdsProxy(t *testing.T) {
	t.Parallel()
	c := etcdtest.Dial(t, etcdtest.GRPCProxy(t, server(t).Endpoint(0)))
	var r record
	s := session(t, c, concurrency.WithLease(granted(t, c, 60)), r.option()) // which is renewed at once
	r.one(t, "Renewed")
	require.NoError(t, s.Close())
	require.False(t, lives(t, c, s.Lease()))
}

// The proxy may pass on the response to a renewal that it had sent before the session asked. The
// deadline is then late by at most the time that the response took from the server to the proxy.
func TestDeadlineBehindAGRPCProxy(t *testing.T) {
	t.Parallel()
	const ttl, way = 12 * time.Second, time.Second
	for _, margin := range []time.Duration{0, way} {
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t, latest := b.T(), -ttl
			for renewals := 1; renewals <= 16; renewals++ { // the phases of session and proxy drift apart
				name := strconv.Itoa(renewals)
				backend, network, faults := interceptedIn(b, "proxy "+name)
				network.SetRoundTrip(virtual.RoundTrip{Min: 2 * way, Max: 2 * way})
				arrived := make(chan time.Time, 1)
				faults.Before(fault.KeepAliveOnce, renewals, func() { arrived <- time.Now().Add(way) })
				faults.Hold(fault.KeepAliveOnce, renewals+1)
				c, _ := b.Client(name, etcdtest.ProxiedRenewals(t, backend))
				s := session(t, c, concurrency.WithTTL(int(ttl.Seconds())), concurrency.WithSafetyMargin(margin))
				<-s.Done()
				require.Len(t, arrived, 1, "the session lives until the proxy is cut off")
				latest = max(latest, time.Since(<-arrived)-ttl)
			}
			require.LessOrEqual(t, latest, way-margin)
			if margin == 0 {
				require.Positive(t, latest)
			}
		})
	}
}

// The proxy responds when it renews by itself, every third of the TTL.
func TestSafetyMarginBehindAGRPCProxy(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, backend, _ := remote(b)
		c, _ := b.Client("proxied", etcdtest.ProxiedRenewals(t, backend))
		survives(t, session(t, c, concurrency.WithTTL(6), concurrency.WithSafetyMargin(2200*time.Millisecond)), 20)

		s := session(t, c, concurrency.WithTTL(6), concurrency.WithSafetyMargin(4*time.Second))
		require.Equal(t, concurrency.ErrDeadline, cause(t, s.Ctx()))
		require.True(t, lives(t, c, s.Lease()))
	})
}
