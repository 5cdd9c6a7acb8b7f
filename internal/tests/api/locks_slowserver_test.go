package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

// runSlow runs a test with a process that holds "lock", and whose requests take two seconds.
func runSlow(t *testing.T, test func(t *testing.T, s *service, p *process, held *concurrency.Held)) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		p.network.SetRoundTrip(virtual.RoundTrip{Min: 2 * time.Second, Max: 2 * time.Second})
		test(t, s, p, mustAcquire(t, p.Locks, "lock"))
	})
}

func TestSlowLocks_ReleaseIsSentOnce(t *testing.T) {
	runSlow(t, func(t *testing.T, s *service, p *process, held *concurrency.Held) {
		next := startBlocked(t, t.Context(), func(ctx context.Context) error { return p.Do(ctx, "lock", noWork) })
		p.sent()
		require.NoError(t, within(t, 1100*time.Millisecond, func() error { return held.Release(t.Context()) }))
		require.NoError(t, next.Wait(t))
		require.NoError(t, p.Close(t.Context()))
		_, requests := p.sent()
		require.Equal(t, clientkind.Pick(1, 2)+1, requests, "a hand-over and a release")
		require.Empty(t, etcdtest.Keys(t, s.outside, "lock/"))
	})
}

func TestSlowLocks_StuckReleaseIsGivenUp(t *testing.T) {
	runSlow(t, func(t *testing.T, _ *service, p *process, held *concurrency.Held) {
		p.setGateway(func(ctx context.Context, _ *pb.TxnRequest) error {
			p.setGateway(nil)
			<-ctx.Done()
			return ctx.Err()
		})
		require.NoError(t, held.Release(t.Context()))
		require.NoError(t, p.Do(t.Context(), "lock", noWork, concurrency.MaxWait(15*time.Second)), "before the release is hedged")
	})
}

// The join that has waited out the outage does not show how long a release takes.
func TestSlowLocks_StuckReleaseIsGivenUpAfterAnOutage(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process")
		require.NoError(t, p.Do(t.Context(), "lock", noWork))
		p.network.Stall(30 * time.Second)
		held := mustAcquire(t, p.Locks, "lock")
		p.setGateway(func(ctx context.Context, _ *pb.TxnRequest) error {
			p.setGateway(nil)
			<-ctx.Done()
			return ctx.Err()
		})
		require.NoError(t, held.Release(t.Context()))
		require.NoError(t, p.Do(t.Context(), "lock", noWork, concurrency.MaxWait(15*time.Second)), "before the release is hedged")
	})
}

// A request meets a member that is frozen, and so do the next releases.
func TestSlowLocks_FrozenMemberDelaysAReleaseByASecond(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		ttl   int
		stall time.Duration // of all members, instead of one that is frozen for good
	}{"TTL=6": {6, 0}, "TTL=15": {15, 0}, "TTL=60": {60, 0}, "AnsweredAfterTheHedge": {15, 6 * time.Second}} {
		t.Run(name, func(t *testing.T) {
			runService(t, func(t *testing.T, s *service) {
				p := s.process("process", concurrency.WithTTL(c.ttl))
				require.NoError(t, p.Do(t.Context(), "lock", noWork))
				freezeNext := func() {
					p.setGateway(func(ctx context.Context, _ *pb.TxnRequest) error {
						p.setGateway(nil)
						<-ctx.Done()
						return ctx.Err()
					})
				}
				if p.network.Stall(c.stall); c.stall == 0 {
					freezeNext()
				}
				for range 3 {
					held := mustAcquire(t, p.Locks, "lock")
					freezeNext()
					go held.Release(context.Background())
					require.NoError(t, s.Do(t.Context(), "lock", noWork, concurrency.MaxWait(1500*time.Millisecond)))
				}
			})
		})
	}
}

func TestSlowLocks_JoinWithMetadataOutlastsItsTimeout(t *testing.T) {
	runService(t, func(t *testing.T, s *service) {
		p := s.process("process", concurrency.WithTTL(600))
		require.NoError(t, p.Do(t.Context(), "lock", noWork))
		p.network.SetRoundTrip(virtual.RoundTrip{Min: 12 * time.Second, Max: 12 * time.Second})
		require.NoError(t, p.Do(asUser(t, "modest"), "lock", noWork, concurrency.MaxWait(2*time.Minute)))
	})
}

func TestSlowLocks_PanicOfAReleaseReachesItsCaller(t *testing.T) {
	runSlow(t, func(t *testing.T, _ *service, p *process, held *concurrency.Held) {
		p.setGateway(func(context.Context, *pb.TxnRequest) error {
			p.setGateway(nil)
			panic("interceptor")
		})
		require.PanicsWithValue(t, "interceptor", func() { _ = held.Release(t.Context()) })
		require.NoError(t, p.Do(t.Context(), "lock", noWork))
	})
}

func TestSlowLocks_ReadersOfAFreeNameTakeTwoRoundTrips(t *testing.T) {
	runSlow(t, func(t *testing.T, _ *service, p *process, _ *concurrency.Held) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		together(100, func(int) { assert.NoError(t, p.Do(ctx, "catalog", noWork, concurrency.Shared())) })
	})
}

// The join has a response just in time, and the deletion of its key has not.
func TestSlowLocks_MaxWaitTakesOneMoreSecondAtMost(t *testing.T) {
	runSlow(t, func(t *testing.T, s *service, p *process, _ *concurrency.Held) {
		mustAcquire(t, s.Locks, "busy")
		requireNotAcquired(t, within(t, 2200*time.Millisecond, func() error {
			return p.Do(t.Context(), "busy", noWork, concurrency.MaxWait(1100*time.Millisecond))
		}), concurrency.ErrLocked)
	})
}
