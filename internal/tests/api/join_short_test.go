package api_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// longStreak is how many free locks a session takes before its first short join.
const longStreak = 256

// shortJoinTest is the test of a session whose next join is short. It intercepts requests below
// client.KV, because the wrapper of package fault would turn short joins off.
type shortJoinTest struct {
	*lockTest

	shortJoins atomic.Int64
	next       chan func(send func() error) error // replaces the next short join
}

func (s *shortJoinTest) intercept(
	ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	if txn, ok := req.(*pb.TxnRequest); ok && len(txn.Success) == 1 && txn.Success[0].GetRequestPut() != nil {
		s.shortJoins.Add(1)
		select {
		case replace := <-s.next:
			return replace(func() error {
				resp.(*pb.TxnResponse).Reset()
				return invoke(context.WithoutCancel(ctx), method, req, resp, cc, opts...)
			})
		default:
		}
	}
	return invoke(ctx, method, req, resp, cc, opts...)
}

func eachShortJoin(t *testing.T, kinds []lockKind, test func(*testing.T, *shortJoinTest, holder)) {
	clientkind.NeedsSharing(t, "the proof that short joins work")
	t.Parallel()
	for _, k := range kinds {
		t.Run(k.name, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, outside, _ := remote(b)
				s := &shortJoinTest{
					lockTest: &lockTest{name: "lock", outside: outside, kind: k},
					next:     make(chan func(send func() error) error, 1),
				}
				s.client, _ = meteredClient(b, "metered", "", s.intercept)
				var h holder
				s.session, h = k.open(t, s.client, s.name)
				takeRepeatedly(t, h, longStreak)
				require.Zero(t, s.shortJoins.Load())
				test(t, s, h)
				require.Positive(t, s.shortJoins.Load())
			})
		})
	}
}

func takeRepeatedly(t *testing.T, h holder, n int) {
	for range n {
		require.NoError(t, h.take(t.Context()))
		require.NoError(t, h.giveBack(t.Context()))
	}
}

var shortJoinKinds = kindsNamed("Mutex", "Locks")

func TestShortJoin_FreeLock(t *testing.T) {
	eachShortJoin(t, shortJoinKinds, func(t *testing.T, s *shortJoinTest, h holder) {
		require.NoError(t, h.take(t.Context()))
		require.True(t, s.isTrue(t, h.owns()))
		require.Equal(t, []string{h.Key()}, s.sessionKeys(t))
		require.ErrorIs(t, s.rival(t).TryLock(t.Context()), concurrency.ErrLocked)
	})
}

func TestShortJoin_BusyLock(t *testing.T) {
	eachShortJoin(t, kindsNamed("Mutex", "LocalMutex", "Writer", "Election", "Locks"), func(t *testing.T, s *shortJoinTest, h holder) {
		waitForOneHolder(t, s.lockTest, h)
	})
}

func TestShortJoin_TryWritesNothingIfBusy(t *testing.T) {
	eachShortJoin(t, shortJoinKinds, func(t *testing.T, s *shortJoinTest, h holder) {
		held := s.held(t)
		require.ErrorIs(t, h.try(t.Context()), concurrency.ErrLocked)
		require.Equal(t, held.Rev(), s.revision(t))
	})
}

func TestShortJoin_HolderKeepsItsTicket(t *testing.T) {
	eachShortJoin(t, upstreamKinds, func(t *testing.T, s *shortJoinTest, h holder) {
		require.NoError(t, h.take(t.Context()))
		first := h.owns()
		require.NoError(t, h.take(t.Context()))
		require.True(t, s.isTrue(t, first, h.owns()))
	})
}

func TestShortJoin_CoolsDown(t *testing.T) {
	eachShortJoin(t, kindsNamed("Mutex"), func(t *testing.T, s *shortJoinTest, h holder) {
		waitForOneHolder(t, s.lockTest, h)
		waitForOneHolder(t, s.lockTest, h)
		takeRepeatedly(t, h, longStreak)
		require.EqualValues(t, 1, s.shortJoins.Load())
		takeRepeatedly(t, h, 3)
		require.EqualValues(t, 4, s.shortJoins.Load())
	})
}

func TestShortJoin_LostResponse(t *testing.T) {
	eachShortJoin(t, shortJoinKinds, func(t *testing.T, s *shortJoinTest, h holder) {
		before := s.revision(t)
		s.next <- func(send func() error) error {
			require.NoError(t, send())
			return fault.ErrLostAnswer
		}
		require.NoError(t, h.take(t.Context()))
		etcdtest.Settle()
		require.Equal(t, before+1, h.Rev())
		require.True(t, s.isTrue(t, h.owns()))
	})
}

func TestShortJoin_AppliedAfterRelease(t *testing.T) {
	eachShortJoin(t, shortJoinKinds, func(t *testing.T, s *shortJoinTest, h holder) {
		var late func() error
		s.next <- func(send func() error) error {
			late = send
			return fault.ErrLostAnswer
		}
		takeRepeatedly(t, h, 1)
		etcdtest.Settle()
		before := s.revision(t)
		require.NoError(t, late())
		require.Greater(t, s.revision(t), before)
		s.waitCleanedUp(t)
	})
}

// Both attempts of a hedged request get a response, and the one that was applied second counts.
func TestShortJoin_CanceledAfterFindingOwnKey(t *testing.T) {
	eachShortJoin(t, shortJoinKinds, func(t *testing.T, s *shortJoinTest, h holder) {
		ctx, cancel := context.WithCancel(t.Context())
		s.next <- func(send func() error) error {
			defer cancel()
			require.NoError(t, send())
			return send()
		}
		s.requireError(t, context.Canceled, h.take(ctx))
		etcdtest.Settle()
		require.Empty(t, s.sessionKeys(t))
	})
}

func TestShortJoin_RevokedLease(t *testing.T) {
	eachShortJoin(t, upstreamKinds, func(t *testing.T, s *shortJoinTest, h holder) {
		_, err := s.outside.Revoke(t.Context(), s.session.Lease())
		require.NoError(t, err)
		require.Equal(t, rpctypes.ErrLeaseNotFound, h.take(t.Context()))
		require.Equal(t, concurrency.ErrLeaseGone, context.Cause(s.session.Ctx()))
	})
}

// This interceptor moves keys to a namespace, but not the ends of compared ranges. That is enough for
// upstream. Depending on the name, a compared range is then empty or too large.
func TestShortJoin_NeedsWorkingRanges(t *testing.T) {
	t.Parallel()
	rewrite := func(
		ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		if txn, ok := req.(*pb.TxnRequest); ok {
			for _, key := range upstreamKeys(txn) {
				if len(*key) > 0 {
					*key = append([]byte("m/"), *key...)
				}
			}
		}
		return invoke(ctx, method, req, resp, cc, opts...)
	}
	for _, free := range []string{"a", "m", "z"} {
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t, outside, _ := remote(b)
			require.NoError(t, concurrency.NewMutex(session(t, outside), "m/busy").Lock(t.Context()))
			c, _ := meteredClient(b, "metered", "", rewrite)
			s := session(t, c)
			takeRepeatedly(t, lockOf(s, free), longStreak)
			etcdtest.WaitKeys(t, outside, "m/", 1)
			require.ErrorIs(t, concurrency.NewMutex(s, "busy").TryLock(t.Context()), concurrency.ErrLocked)
		})
	}
}

// upstreamKeys returns the fields with keys that upstream's transactions use.
func upstreamKeys(txn *pb.TxnRequest) (keys []*[]byte) {
	for _, c := range txn.Compare {
		keys = append(keys, &c.Key)
	}
	for _, op := range slices.Concat(txn.Success, txn.Failure) {
		switch r := op.Request.(type) {
		case *pb.RequestOp_RequestRange:
			keys = append(keys, &r.RequestRange.Key, &r.RequestRange.RangeEnd)
		case *pb.RequestOp_RequestPut:
			keys = append(keys, &r.RequestPut.Key)
		case *pb.RequestOp_RequestDeleteRange:
			keys = append(keys, &r.RequestDeleteRange.Key)
		}
	}
	return keys
}

func TestShortJoin_ProofReportsLoss(t *testing.T) {
	eachShortJoin(t, shortJoinKinds, func(t *testing.T, s *shortJoinTest, h holder) {
		waitForOneHolder(t, s.lockTest, h)
		takeRepeatedly(t, h, longStreak-1)
		require.ErrorIs(t, h.during(t.Context(), func(context.Context) error {
			s.delete(t, h.Key())
			return nil
		}), concurrency.ErrKeyDeleted)
	})
}

func TestShortJoin_RefusedProofFailsNoRelease(t *testing.T) {
	t.Parallel()
	for _, applied := range []bool{false, true} {
		refuse := func(
			ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			if txn, ok := req.(*pb.TxnRequest); !ok || len(txn.Compare) == 1 {
				return invoke(ctx, method, req, resp, cc, opts...)
			}
			if applied {
				assert.NoError(t, invoke(ctx, method, req, resp, cc, opts...))
			}
			return status.Error(codes.Unimplemented, "only one comparison is supported")
		}
		virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
			t := b.T()
			c, _ := meteredClient(b, "metered", "", refuse)
			h := lockOf(session(t, c), "lock")
			takeRepeatedly(t, h, longStreak-1)
			require.NoError(t, h.during(t.Context(), func(context.Context) error { return nil }))
			etcdtest.WaitKeys(t, c, "lock", 0)
		})
	}
}
