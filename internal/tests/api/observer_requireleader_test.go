package api_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

func TestRequireLeader_ClosesObserveOnAMemberThatIsCutOff(t *testing.T) {
	testsize.Large(t)
	t.Parallel()
	eachPartition(t, func(t *testing.T, i *partitionedCluster) {
		name := prefix(t)
		require.NoError(t, concurrency.NewElection(session(t, i.mainland), name).Campaign(t.Context(), "v"))
		e := concurrency.NewElection(session(t, i.MemberClient(t, i.member)), name)
		observed := e.Observe(clientv3.WithRequireLeader(t.Context()))
		require.NotNil(t, <-observed)
		i.part(t)
		require.NoError(t, etcdtest.Go(func() error {
			for range observed {
				t.Error("the leader has not changed")
			}
			return nil
		}).Wait(t))
	})
}

func TestRequireLeader_EndsNothingButObserve(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name  string
		wrap  func(context.Context) context.Context
		fault string
		ends  bool // Observe
	}{
		{"asked", clientv3.WithRequireLeader, "refused-NoLeader", true},
		{"not asked", func(ctx context.Context) context.Context { return ctx }, "refused-NoLeader", false},
		{"another error", clientv3.WithRequireLeader, "refused-LeaderChanged", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			eachObserver(t, func(t *testing.T, o *observation) {
				o.wins(t, o.election, "before")
				o.start(c.wrap(t.Context()))
				o.reports("before")
				o.network.Set(c.fault, 1)
				o.network.Cut()
				time.Sleep(5 * time.Second) // of virtual time
				o.network.Calm()
				require.NoError(t, o.election.Proclaim(t.Context(), "after"))
				if o.channel && c.ends {
					o.ends(nil)
				} else {
					o.reports("after")
				}
			})
		})
	}
}

func TestRequireLeader_ObserveThatStartsWithoutAQuorum(t *testing.T) {
	t.Parallel()
	for _, gap := range []time.Duration{2 * time.Second, 4 * time.Second} {
		t.Run(gap.String(), func(t *testing.T) {
			eachObserver(t, func(t *testing.T, o *observation) {
				o.wins(t, o.election, "v")
				o.network.Set("refused-NoLeader", 1)
				o.start(clientv3.WithRequireLeader(t.Context()))
				time.Sleep(gap)
				o.network.Calm()
				if o.channel && gap > 3*time.Second {
					o.ends(nil)
				} else {
					o.reports("v")
				}
			})
		})
	}
}
