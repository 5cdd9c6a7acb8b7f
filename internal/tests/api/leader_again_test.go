package api_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
)

func TestRunLeader_FailedCallOfTheWork(t *testing.T) {
	t.Parallel()
	canceled := status.FromContextError(context.Canceled).Err()
	for _, c := range []struct {
		name        string
		result      error
		lost, again bool
	}{
		{"canceled by the loss", canceled, true, true},
		{"wrapped", fmt.Errorf("billing: %w", canceled), true, true},
		{"canceled without a loss", canceled, false, false},
		{"another code", status.Error(codes.Unavailable, "billing is down"), true, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
				terms := 0
				err := concurrency.RunLeader(t.Context(), b.client, b.name, "v", func(ctx context.Context, e *concurrency.Election) error {
					if terms++; terms > 1 {
						return errWork
					}
					if c.lost {
						b.delete(t, e.Key())
						<-ctx.Done()
					}
					return c.result
				})
				if c.again {
					require.Equal(t, errWork, err)
				} else {
					require.Equal(t, c.result, err)
				}
			})
		})
	}
}

func TestRunLeader_GivenLeaseServesTheFirstSession(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		given := granted(t, c, 30)
		network.Stall(12 * time.Second) // an attempt that opens no session does not use the lease up
		var leases []clientv3.LeaseID
		err := concurrency.RunLeader(t.Context(), c, "name", "v", func(_ context.Context, e *concurrency.Election) error {
			require.Equal(t, 30*time.Second, e.Session().TTL())
			if leases = append(leases, e.Session().Lease()); len(leases) == 3 {
				return nil
			}
			return e.Resign(t.Context())
		}, concurrency.WithLease(given), concurrency.WithTTL(5))
		require.NoError(t, err)
		require.Equal(t, given, leases[0])
		for _, lease := range leases {
			require.False(t, lives(t, c, lease))
		}
	})
}

// Another client renews the given lease, so it outlives the first session, and so does its key.
func TestRunLeader_GivenLeaseSurvivesAnOutage(t *testing.T) {
	t.Parallel()
	for _, role := range []string{"leader", "standby"} {
		t.Run(role, func(t *testing.T) {
			virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
				t, c, network := remote(b)
				other, _ := b.Client("other")
				given := granted(t, other, 10)
				session(t, other, concurrency.WithLease(given))
				rival := concurrency.NewElection(session(t, other), "name")
				if role == "standby" {
					require.NoError(t, rival.Campaign(t.Context(), "rival"))
				}
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
				defer cancel()
				time.AfterFunc(time.Second, func() { network.Set("refused-NoLeader", 1); network.Cut() })
				time.AfterFunc(30*time.Second, func() { network.Calm(); _ = rival.Resign(ctx) })
				err := concurrency.RunLeader(ctx, c, "name", "v", func(ctx context.Context, e *concurrency.Election) error {
					if e.Session().Lease() == given {
						<-ctx.Done()
					}
					require.Equal(t, 10*time.Second, e.Session().TTL())
					return nil
				}, concurrency.WithLease(given))
				require.NoError(t, err)
				require.Greater(t, b.Now(), 30*time.Second)
				require.False(t, lives(t, other, given))
			})
		})
	}
}

func TestRunLeader_GivenLeaseThatMayNotBeRevoked(t *testing.T) {
	t.Parallel()
	virtualElectionTest(t, func(t *testing.T, b *electionFixture) {
		given := granted(t, b.client, 30)
		b.faults.Refuse(fault.Revoke, 2, codes.PermissionDenied, "etcdserver: permission denied")
		terms := 0
		require.NoError(t, concurrency.RunLeader(t.Context(), b.client, b.name, "v", func(ctx context.Context, e *concurrency.Election) error {
			require.Equal(t, given, e.Session().Lease())
			if terms++; terms == 2 {
				return nil
			}
			return e.Resign(ctx)
		}, concurrency.WithLease(given)))
	})
}

// The outage is longer than the TTL, and the context asks for errors while etcd has no leader.
func TestRunLeader_OutlastsAClusterWithoutAQuorum(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		network.Set("refused-NoLeader", 1)
		time.AfterFunc(12*time.Second, network.Calm)
		reported := make(chan struct{})
		err := concurrency.RunLeader(clientv3.WithRequireLeader(t.Context()), c, "name", "v", func(context.Context) error {
			requireClosed(t, reported, "a call of the function given to WithLeaders")
			return errWork
		}, concurrency.WithTTL(5), concurrency.WithLeaders(func(leader concurrency.Leader) {
			if !leader.Vacant() {
				close(reported)
			}
		}))
		require.Equal(t, errWork, err)
	})
}

// etcd gives each lease a new TTL when it comes back.
func TestRunLeader_LeadsAtOnceAfterALongOutage(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, _ := remote(b)
		other, _ := b.Client("other")
		first, stopFirst := runWithStatus(t, c, "first")
		defer stopFirst()
		second, stopSecond := runWithStatus(t, other, "second")
		defer stopSecond()
		for range 2 {
			b.Server().Stop()
			b.Sleep(time.Minute)
			require.False(t, first.Leading() || second.Leading())
			require.NoError(t, b.Server().Start())
			b.Sleep(2 * time.Second)
			require.NotEqual(t, first.Leading(), second.Leading())
			require.Len(t, etcdtest.Keys(t, c, "job/"), 2)
		}
	})
}

func TestRunLeader_RevokesOnlyAfterTheWorkHasReturned(t *testing.T) {
	t.Parallel()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		t, c, network := remote(b)
		other, _ := b.Client("other")
		err := concurrency.RunLeader(t.Context(), c, "job", "v", func(ctx context.Context, e *concurrency.Election) error {
			network.Stall(11 * time.Second)
			<-ctx.Done()
			b.Sleep(10 * time.Second)
			require.True(t, lives(t, other, e.Session().Lease()), "the margin is for the work to stop")
			return errWork
		}, concurrency.WithTTL(30), concurrency.WithSafetyMargin(20*time.Second))
		require.Equal(t, errWork, err)
	})
}
