package api_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

const learnerText = "etcdserver: rpc not supported for learner"

// refusalsForNow are how members turn a write down that another one would take, or they themselves a moment later.
var refusalsForNow = map[string]*status.Status{
	"HandOver":   status.New(codes.Unknown, "raft proposal dropped"),
	"Learner3.5": status.New(codes.Unavailable, learnerText),
	"Learner3.6": status.New(codes.FailedPrecondition, learnerText),
	"NotCapable": status.New(codes.Unavailable, "etcdserver: not capable"),
}

func eachRefusal(t *testing.T, test func(t *testing.T, c *clientv3.Client, refuse func(kind fault.Kind, n int), text string)) {
	t.Parallel()
	for name, s := range refusalsForNow {
		t.Run(name, func(t *testing.T) {
			interceptedSTMTest(t, func(t *testing.T, c *clientv3.Client, f *fault.Faults) {
				refuse := func(kind fault.Kind, n int) {
					f.Reset()
					f.Refuse(kind, n, s.Code(), s.Message())
				}
				test(t, c, refuse, s.Message())
			})
		})
	}
}

func commit(ctx context.Context, c *clientv3.Client) error {
	_, err := concurrency.NewSTM(c, write([]string{"x"}), concurrency.WithAbortContext(ctx))
	return err
}

func TestRefusedWrite_IsSentAgain(t *testing.T) {
	eachRefusal(t, func(t *testing.T, c *clientv3.Client, refuse func(fault.Kind, int), _ string) {
		e := concurrency.NewElection(session(t, c), "job")
		require.NoError(t, e.Campaign(t.Context(), "old"))

		for i, ctx := range []context.Context{t.Context(), clientv3.WithRequireLeader(t.Context())} {
			refuse(fault.Txn, 10)
			require.NoError(t, commit(ctx, c))
			require.EqualValues(t, i+1, etcdtest.Keys(t, c, "x")[0].Version)

			refuse(fault.Txn, 10)
			require.NoError(t, e.Proclaim(ctx, "new"))

			refuse(fault.Get, 10)
			leader, err := e.Leader(ctx)
			require.NoError(t, err)
			require.EqualValues(t, i+2, leader.Kvs[0].Version)
		}
	})
}

func TestRefusedWrite_ThatLastsIsAKnownFailure(t *testing.T) {
	eachRefusal(t, func(t *testing.T, c *clientv3.Client, refuse func(fault.Kind, int), text string) {
		refuse(fault.Txn, 10_000)
		began := time.Now()
		err := commit(t.Context(), c)
		require.ErrorContains(t, err, text)
		require.NotErrorIs(t, err, concurrency.ErrCommitUnknown)
		require.WithinRange(t, time.Now(), began.Add(5*time.Second), began.Add(6*time.Second))

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err = commit(ctx, c)
		require.ErrorContains(t, err, text)
		require.NotErrorIs(t, err, concurrency.ErrCommitUnknown)
	})
}

// Programs retry after a timeout, and take other errors for permanent.
func TestRefusedWrite_IsATimeoutIfALaterOneMaySucceed(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		refusal   string
		endpoints int
		isTimeout bool
	}{
		"HandOver":           {"HandOver", 1, true},
		"LearnerAmongOthers": {"Learner3.5", 2, true},
		"OnlyALearner":       {"Learner3.6", 1, false},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, refusal := b.T(), refusalsForNow[tc.refusal]
				config := connectionTo(b, func(context.Context, any, *grpc.UnaryServerInfo, grpc.UnaryHandler) (any, error) {
					return nil, refusal.Err()
				})
				config.Endpoints = []string{"first:2379", "second:2379"}[:tc.endpoints]
				c, err := clientv3.New(config)
				require.NoError(t, err)
				defer c.Close()

				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				err = commit(ctx, c)
				require.Equal(t, tc.isTimeout, errors.Is(err, context.DeadlineExceeded), err)
				require.ErrorContains(t, err, refusal.Message())
				require.NotErrorIs(t, err, concurrency.ErrCommitUnknown)
			})
		})
	}
}

func TestRefusedWrite_StaysUnknownBehindAWrapper(t *testing.T) {
	t.Parallel()
	interceptedSTMTest(t, func(t *testing.T, c *clientv3.Client, f *fault.Faults) {
		c.KV = struct{ clientv3.KV }{c.KV}
		f.Refuse(fault.Txn, 1, codes.Unknown, "raft proposal dropped")
		require.ErrorIs(t, commit(t.Context(), c), concurrency.ErrCommitUnknown)
		require.Equal(t, 1, f.Count(fault.Txn))
	})
}

func TestRefusedWrite_IsUnknownIfTheNextResponseIsLost(t *testing.T) {
	t.Parallel()
	for _, lost := range []error{status.Error(codes.Unknown, "raft: stopped"), rpctypes.ErrGRPCStopped, rpctypes.ErrGRPCTimeout} {
		interceptedSTMTest(t, func(t *testing.T, c *clientv3.Client, f *fault.Faults) {
			f.Refuse(fault.Txn, 1, codes.Unknown, "raft proposal dropped")
			f.LoseAnswer(fault.Txn, 2, lost)
			require.ErrorIs(t, commit(t.Context(), c), concurrency.ErrCommitUnknown)
			require.EqualValues(t, 1, etcdtest.Keys(t, c, "x")[0].Version)
		})
	}
}

func TestRefusedWrite_WaitsOutALostQuorumBesideALearner(t *testing.T) {
	t.Parallel()
	interceptedSTMTest(t, func(t *testing.T, c *clientv3.Client, f *fault.Faults) {
		const refusals = 100
		for n := 1; n <= refusals; n++ {
			// The first rule that covers a call decides its error.
			f.Refuse(fault.Txn, n, codes.Unavailable, []string{learnerText, rpctypes.ErrNoLeader.Error()}[n%2])
		}
		require.NoError(t, commit(t.Context(), c))
		require.Equal(t, refusals+1, f.Count(fault.Txn))
	})
}
