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
