package api_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// So many calls time out on a distant server that the read for the last one is put off. Then the process exits.
func TestSweeper_CloseWaitsForAPostponedRead(t *testing.T) {
	t.Parallel()
	const roundTrip = 200 * time.Millisecond
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		outside, _ := b.Client("outside")
		client, network := b.Client("process")
		running, stop := context.WithCancel(t.Context())
		defer stop()
		session, err := concurrency.NewSession(client, concurrency.WithContext(running))
		require.NoError(t, err)
		network.SetRoundTrip(virtual.RoundTrip{Min: roundTrip, Max: roundTrip})

		timeOut := func(n int) error {
			ctx, cancel := context.WithTimeout(running, roundTrip*2/3)
			defer cancel()
			return concurrency.NewMutex(session, fmt.Sprint("locks/", n)).Lock(ctx)
		}
		for n := range 8 {
			require.ErrorIs(t, timeOut(n), context.DeadlineExceeded)
		}
		time.Sleep(2 * time.Second)
		other := etcdtest.Go(func() error { return timeOut(8) })
		time.Sleep(time.Millisecond)
		require.ErrorIs(t, timeOut(9), context.DeadlineExceeded)
		require.ErrorIs(t, other.Wait(t), context.DeadlineExceeded)
		require.NotEmpty(t, etcdtest.Keys(t, outside, "locks/"))

		stop()
		require.ErrorIs(t, session.Close(), context.Canceled)
		require.Empty(t, etcdtest.Keys(t, outside, "locks/"))
	})
}

// The join arrives when the sweeper has read its key a few times, and so knows how slow the server is.
func TestSweeper_FindsALateJoinOnASlowServer(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ roundTrip, within time.Duration }{
		{50 * time.Millisecond, 500 * time.Millisecond}, // the reads are not paced
		{400 * time.Millisecond, 8 * time.Second},       // they are 16 round trips apart
		{time.Second, 12 * time.Second},                 // but at most 10 s
	} {
		t.Run(tc.roundTrip.String(), func(t *testing.T) {
			virtualLockTest(t, func(t *testing.T, l *lockTest) {
				join := l.delayJoin(nil)
				l.network.SetRoundTrip(virtual.RoundTrip{Min: tc.roundTrip, Max: tc.roundTrip})

				ctx, cancel := context.WithTimeout(t.Context(), tc.roundTrip)
				defer cancel()
				require.ErrorIs(t, l.mutex.Lock(ctx), context.DeadlineExceeded)
				time.Sleep(2 * tc.roundTrip)
				require.True(t, join.land(t).Succeeded)
				require.NotEmpty(t, etcdtest.Keys(t, l.outside, l.name+"/"))

				time.Sleep(tc.within)
				require.Empty(t, etcdtest.Keys(t, l.outside, l.name+"/"))
			})
		})
	}
}

// The keys of joins that got no response share reads, and one of them may not be read.
func TestSweeper_RefusedKeyHidesNoOther(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		own := session(t, p.client)
		var refusals atomic.Int64
		p.setGateway(func(ctx context.Context, txn *pb.TxnRequest) error {
			switch {
			case len(keysPut(txn)) > 0:
				<-ctx.Done()
				return ctx.Err()
			case strings.Contains(txn.String(), "forbidden"):
				refusals.Add(1)
				return rpctypes.ErrGRPCPermissionDenied
			}
			return nil
		})

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		names := []string{"forbidden", "lock"}
		together(len(names), func(i int) { assert.Error(t, concurrency.NewMutex(own, names[i]).Lock(ctx)) })

		// One join arrives after all.
		_, err := s.outside.Put(t.Context(), fmt.Sprintf("lock/%x", own.Lease()), "", clientv3.WithLease(own.Lease()))
		require.NoError(t, err)
		s.Sleep(10 * time.Second)
		require.NotZero(t, refusals.Load())
		require.Empty(t, etcdtest.Keys(t, s.outside, "lock/"))
	})
}
