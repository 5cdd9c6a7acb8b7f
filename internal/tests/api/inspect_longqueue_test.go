package api_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestInspect_LongQueue(t *testing.T) {
	t.Parallel()
	const waiters, roundTrip = 1000, 30 * time.Millisecond
	virtualLockTest(t, func(t *testing.T, l *lockTest) {
		ctx := t.Context()
		for n := range int64(waiters) {
			lease, err := l.outside.Grant(ctx, 600+n)
			require.NoError(t, err)
			_, err = l.outside.Put(ctx, fmt.Sprintf("%s/%x", l.name, lease.ID), "", clientv3.WithLease(lease.ID))
			require.NoError(t, err)
		}
		l.network.SetRoundTrip(virtual.RoundTrip{Min: roundTrip, Max: roundTrip})
		inspect := func(timeout time.Duration) (concurrency.Line, error) {
			l.faults.Reset()
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			return concurrency.Inspect(ctx, l.client, l.name, concurrency.WithLeases())
		}

		line, err := inspect(time.Second)
		require.NoError(t, err)
		require.Equal(t, waiters, l.faults.Count(fault.TimeToLive))
		require.Len(t, line.Participants, waiters)
		for n, p := range line.Participants {
			require.Equal(t, time.Duration(600+n)*time.Second, p.TTL)
		}

		_, err = inspect(roundTrip * 3 / 2)
		require.Equal(t, context.DeadlineExceeded, err)
		require.Equal(t, 32, l.faults.Count(fault.TimeToLive), "the requests in flight are bounded")

		l.deny(fault.TimeToLive)
		_, err = inspect(time.Second)
		require.Equal(t, rpctypes.ErrPermissionDenied, err)
		require.LessOrEqual(t, l.faults.Count(fault.TimeToLive), 32, "an error stops the other requests")

		l.faults.Before(fault.TimeToLive, 40, func() { panic("interceptor") })
		require.PanicsWithValue(t, "interceptor", func() { _, _ = inspect(time.Second) })
	})
}
