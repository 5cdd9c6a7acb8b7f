package rawclient

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	v3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/resolver"
)

// spy is gRPC's balancer pick_first, and keeps the latest subchannel.
type spy struct {
	balancer.Builder

	latest atomic.Pointer[balancer.SubConn]
}

func (*spy) Name() string { return "spy" }

func (s *spy) Build(conn balancer.ClientConn, opts balancer.BuildOptions) balancer.Balancer {
	return s.Builder.Build(spiedConn{conn, s}, opts)
}

type spiedConn struct {
	balancer.ClientConn

	spy *spy
}

func (c spiedConn) NewSubConn(addresses []resolver.Address, opts balancer.NewSubConnOptions) (balancer.SubConn, error) {
	conn, err := c.ClientConn.NewSubConn(addresses, opts) //nolint:staticcheck // its replacement does not exist yet
	c.spy.latest.Store(&conn)
	return conn, err
}

var subchannels = func() *spy {
	s := &spy{Builder: balancer.Get("pick_first")}
	balancer.Register(s)
	return s
}()

// gRPC keeps the client's credentials in the private field dopts.copts of a channel, and of the ac of a subchannel. If gRPC
// renames these, the failover options keep no token alive, and a refused login stays refused.
func TestToken_IsFoundOnChannelAndSubchannel(t *testing.T) {
	client, err := v3.New(v3.Config{
		Endpoints: []string{serveTokens(t)}, Logger: zap.NewNop(), Username: "root", Password: "secret",
		DialOptions: []grpc.DialOption{grpc.WithDisableServiceConfig(), grpc.WithDefaultServiceConfig(`{"loadBalancingPolicy": "spy"}`)},
	})
	require.NoError(t, err)
	defer client.Close()
	reaches(t, client, connectivity.Ready)
	subchannel := *subchannels.latest.Load()
	require.Equal(t, "valid.1", Token(subchannel))
	require.NoError(t, WithoutToken(client.ActiveConnection(), func() error {
		require.Empty(t, Token(subchannel))
		return nil
	}))
	require.Equal(t, "valid.1", Token(subchannel))
}
