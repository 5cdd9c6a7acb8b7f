package api_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// interceptedSTMTest runs a test in virtual time, with a client whose KV is not wrapped.
func interceptedSTMTest(t *testing.T, test func(t *testing.T, c *clientv3.Client, f *fault.Faults)) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		f, opts := fault.Intercept()
		c, _ := b.Client("client", opts...)
		test(b.T(), c, f)
	})
}

func TestSTM_CommitIsRepeatedOnlyAfterARefusal(t *testing.T) {
	t.Parallel()
	interceptedSTMTest(t, func(t *testing.T, c *clientv3.Client, f *fault.Faults) {
		f.Refuse(fault.Txn, 2, codes.Unavailable, rpctypes.ErrNoLeader.Error())
		_, err := concurrency.NewSTM(c, write([]string{"x"}))
		require.NoError(t, err)
		require.EqualValues(t, 1, etcdtest.Keys(t, c, "x")[0].Version)

		for _, lost := range []error{nil, rpctypes.ErrGRPCLeaderChanged, rpctypes.ErrGRPCTimeoutDueToLeaderFail} {
			f.Reset()
			f.LoseAnswer(fault.Txn, 1, lost)
			_, err = concurrency.NewSTM(c, write([]string{"x"}))
			require.ErrorIs(t, err, concurrency.ErrCommitUnknown)
			require.Equal(t, 1, f.Count(fault.Txn))
		}
	})
}

func TestSTM_ReadWaitsForALeader(t *testing.T) {
	t.Parallel()
	interceptedSTMTest(t, func(t *testing.T, c *clientv3.Client, f *fault.Faults) {
		f.Refuse(fault.Get, 10_000, codes.Unavailable, rpctypes.ErrNoLeader.Error())
		givesUpAfter := func(opts ...concurrency.STMOption) time.Duration {
			began := time.Now()
			_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error { stm.Get("x"); return nil }, opts...)
			require.Equal(t, rpctypes.ErrNoLeader, err)
			return time.Since(began)
		}
		require.InDelta(t, 120, givesUpAfter().Seconds(), 30)
		require.InDelta(t, 10, givesUpAfter(concurrency.WithAbortContext(clientv3.WithRequireLeader(t.Context()))).Seconds(), 4)
	})
}

func TestSTM_CommitWithoutAQuorum(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		outage, timeout time.Duration
		requiresLeader  bool
		want            error
		after           time.Duration
	}{
		"waits it out":          {outage: 25 * time.Second, timeout: time.Hour, after: 25 * time.Second},
		"ends with its context": {outage: time.Hour, timeout: 20 * time.Second, want: context.DeadlineExceeded, after: 20 * time.Second},
		"gives up at last":      {outage: time.Hour, timeout: time.Hour, want: rpctypes.ErrTimeout, after: 12*time.Minute + 7*time.Second},
		"requires a leader":     {outage: time.Hour, timeout: time.Hour, requiresLeader: true, want: rpctypes.ErrNoLeader},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t := b.T()
				ctx, cancel := context.WithTimeout(t.Context(), tc.timeout)
				defer cancel()
				if tc.requiresLeader {
					ctx = clientv3.WithRequireLeader(ctx)
				}
				c, lost, refusals := leaderless(b, false)
				lost.Store(true)
				defer time.AfterFunc(tc.outage, func() { lost.Store(false) }).Stop()

				began := time.Now()
				_, err := concurrency.NewSTM(c, write([]string{"x"}), concurrency.WithAbortContext(ctx))
				require.ErrorIs(t, err, tc.want)
				require.Equal(t, tc.want == rpctypes.ErrTimeout, errors.Is(err, concurrency.ErrCommitUnknown), "the others were refused")
				require.WithinDuration(t, began.Add(tc.after), time.Now(), time.Second)
				require.LessOrEqual(t, float64(refusals.Load()), 10+4*tc.after.Seconds(), "the pauses grow")
				if tc.want == nil {
					require.EqualValues(t, 1, etcdtest.Keys(t, c, "x")[0].Version)
				}
			})
		})
	}
}

func TestSTM_CommitWithoutAQuorumEndsWithItsClient(t *testing.T) {
	t.Parallel()
	commitEndsWith(t, (*clientv3.Client).Close)
	commitEndsWith(t, func(c *clientv3.Client) error { return c.ActiveConnection().Close() })
}

// commitEndsWith checks that a commit which waits for a leader is not sent again after end.
func commitEndsWith(t *testing.T, end func(*clientv3.Client) error) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t := b.T()
		c, lost, refusals := leaderless(b, false)
		lost.Store(true)
		call := etcdtest.Go(func() error {
			_, err := concurrency.NewSTM(c, write([]string{"x"}), concurrency.WithAbortContext(t.Context()))
			return err
		})
		b.Sleep(8 * time.Second)

		require.NoError(t, end(c))
		sent := refusals.Load()
		b.Sleep(time.Second)
		require.False(t, call.Running())
		require.ErrorIs(t, call.Err(), context.Canceled)
		require.Equal(t, sent, refusals.Load())
	})
}
