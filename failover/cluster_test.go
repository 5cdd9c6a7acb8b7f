package failover_test

import (
	"cmp"
	"context"
	"net"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"example.com/etcd/concurrency/failover"
	"example.com/etcd/concurrency/internal/etcdtest"
	faults "example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

// The tests in this file run in real time, for what one server in virtual time can't show.

const realTimeout = time.Minute

// dialFirst returns a client that knows all endpoints and uses the first.
func dialFirst(t *testing.T, endpoints ...string) *clientv3.Client {
	config := etcdtest.ClientConfig(endpoints[0])
	config.DialOptions = append(config.DialOptions, failover.DialOptions()...)
	client, err := clientv3.New(config)
	require.NoError(t, err)
	t.Cleanup(func() { client.Close() })
	within(t, realTimeout, func(ctx context.Context) error {
		_, err := client.Get(ctx, "key", clientv3.WithSerializable())
		return err
	})
	client.SetEndpoints(endpoints...)
	return client
}

// requireOtherMember reads a key, and checks that it was not the given member that responded.
func requireOtherMember(t *testing.T, client *clientv3.Client, id uint64) {
	within(t, realTimeout, func(ctx context.Context) error {
		resp, err := client.Get(ctx, "key")
		if err == nil {
			require.NotEqual(t, id, resp.Header.MemberId)
		}
		return err
	})
}

func TestCluster_CutOffMember(t *testing.T) {
	testsize.Large(t)
	cluster := etcdtest.New(t, etcdtest.Members(3), etcdtest.PeerProxies())
	for _, role := range []string{"Follower", "Leader"} {
		t.Run(role, func(t *testing.T) {
			bad := cluster.Leader()
			if role == "Follower" {
				bad = (bad + 1) % 3
			}
			endpoints := slices.Concat(cluster.Endpoints()[bad:], cluster.Endpoints()[:bad])
			client := dialFirst(t, endpoints...)
			status, err := client.Status(t.Context(), endpoints[0])
			require.NoError(t, err)

			require.NoError(t, cluster.Isolate(bad))
			requireOtherMember(t, client, status.Header.MemberId)
			within(t, realTimeout, lock(newLocks(t, client)))
			require.NoError(t, cluster.Rejoin(bad))
			etcdtest.Answers(t, cluster.MemberClient(t, bad))
		})
	}
}

func TestCluster_Learner(t *testing.T) {
	cluster := etcdtest.New(t)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	peer := url.URL{Scheme: "http", Host: listener.Addr().String()}
	added, err := cluster.Client(t).MemberAddAsLearner(t.Context(), []string{peer.String()})
	require.NoError(t, err)

	config := embed.NewConfig()
	config.Name, config.Dir, config.ClusterState = "learner", t.TempDir(), embed.ClusterStateFlagExisting
	config.UnsafeNoFsync, config.ZapLoggerBuilder = true, embed.NewZapLoggerBuilder(zap.NewNop())
	config.ListenClientUrls = []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	config.ListenPeerUrls, config.AdvertisePeerUrls = []url.URL{peer}, []url.URL{peer}
	var peers []string
	for _, m := range added.Members {
		peers = append(peers, cmp.Or(m.Name, config.Name)+"="+m.PeerURLs[0])
	}
	config.InitialCluster = strings.Join(peers, ",")
	require.NoError(t, listener.Close())
	learner, err := embed.StartEtcd(config)
	require.NoError(t, err)
	t.Cleanup(learner.Close)

	client := dialFirst(t, learner.Clients[0].Addr().String(), cluster.Endpoint(0))
	within(t, realTimeout, lock(newLocks(t, client)))
	requireOtherMember(t, client, added.Member.ID)
}

func TestCluster_GRPCProxyWhoseMemberIsFrozen(t *testing.T) {
	cluster := etcdtest.New(t)
	link, err := faults.NewProxy(cluster.Endpoint(0))
	require.NoError(t, err)
	t.Cleanup(link.Close)
	client := dialFirst(t, etcdtest.GRPCProxy(t, link.Endpoint()), etcdtest.GRPCProxy(t, cluster.Endpoint(0)))
	link.Stall()
	within(t, realTimeout, get(client))
	within(t, realTimeout, lock(newLocks(t, client)))
}
