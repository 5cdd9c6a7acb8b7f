package fleet_test

import (
	"context"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/test/bufconn"

	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/retry"
)

const (
	// passwordCheck is the CPU time of a login at etcd's default --bcrypt-cost.
	passwordCheck  = 80 * time.Millisecond
	coresPerMember = 2
	bufferSize     = 4096
)

var endpoints = []string{"member0:2379", "member1:2379", "member2:2379"}

// cluster is the server of a bubble behind three gRPC servers, which stand for its members. They add what one server
// in virtual time lacks: logins wait for each other, and a member that restarts forgets its tokens.
type cluster struct {
	*virtual.Bubble
	members []*member
	weight  atomic.Int64 // for how many replicas a client stands; while it is zero, logins don't wait
	logins  atomic.Int64
}

type member struct {
	cluster *cluster
	server  *grpc.Server

	mu        sync.Mutex // guards the fields below
	listener  *bufconn.Listener
	tokens    map[string]bool
	busyUntil time.Time
}

func newCluster(b *virtual.Bubble) *cluster {
	c := &cluster{Bubble: b}
	for range endpoints {
		m := &member{cluster: c, tokens: map[string]bool{}}
		m.start()
		b.T().Cleanup(m.stop)
		c.members = append(c.members, m)
	}
	return c
}

// connect returns a client with a password.
func (c *cluster) connect(opts []grpc.DialOption) *clientv3.Client {
	transport := []grpc.DialOption{
		grpc.WithContextDialer(c.dial), grpc.WithReadBufferSize(bufferSize), grpc.WithWriteBufferSize(bufferSize),
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: endpoints, Username: "user", Password: "secret", Logger: zap.NewNop(),
		DialOptions: slices.Concat(clientkind.DialOptions(transport...), opts),
	})
	require.NoError(c.T(), err)
	return client
}

func (c *cluster) dial(ctx context.Context, endpoint string) (net.Conn, error) {
	// Otherwise the scheduler would decide which member connects first, and favor one.
	time.Sleep(retry.Jitter(roundTrip))

	m := c.members[slices.Index(endpoints, endpoint)]
	m.mu.Lock()
	listener := m.listener
	m.mu.Unlock()
	return listener.DialContext(ctx)
}

// backlog returns how long the busiest member needs for the logins that it has.
func (c *cluster) backlog() (longest time.Duration) {
	for _, m := range c.members {
		m.mu.Lock()
		longest = max(longest, time.Until(m.busyUntil))
		m.mu.Unlock()
	}
	return longest
}

func (m *member) start() {
	etcd := m.cluster.Server().Etcd()
	m.server = grpc.NewServer(grpc.UnaryInterceptor(m.serveRequest), grpc.StreamInterceptor(m.serveStream),
		grpc.ReadBufferSize(bufferSize), grpc.WriteBufferSize(bufferSize), grpc.WaitForHandlers(true))
	pb.RegisterKVServer(m.server, v3rpc.NewKVServer(etcd))
	pb.RegisterLeaseServer(m.server, v3rpc.NewLeaseServer(etcd))
	pb.RegisterWatchServer(m.server, v3rpc.NewWatchServer(etcd))
	pb.RegisterAuthServer(m.server, v3rpc.NewAuthServer(etcd))

	m.mu.Lock()
	defer m.mu.Unlock()
	m.listener = bufconn.Listen(bufferSize)
	go m.server.Serve(m.listener)
}

func (m *member) stop() {
	m.server.Stop()

	m.mu.Lock()
	defer m.mu.Unlock()
	clear(m.tokens)
	m.busyUntil = time.Time{}
}

func (m *member) serveRequest(ctx context.Context, req any, _ *grpc.UnaryServerInfo, serve grpc.UnaryHandler) (any, error) {
	time.Sleep(roundTrip)
	if _, isLogin := req.(*pb.AuthenticateRequest); isLogin {
		return m.logIn(ctx)
	}
	if !m.knowsToken(ctx) {
		return nil, rpctypes.ErrGRPCInvalidAuthToken
	}
	return serve(ctx, req)
}

func (m *member) serveStream(service any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, serve grpc.StreamHandler) error {
	if !m.knowsToken(stream.Context()) {
		return rpctypes.ErrGRPCInvalidAuthToken
	}
	return serve(service, stream)
}

func (m *member) knowsToken(ctx context.Context) bool {
	sent := metadata.ValueFromIncomingContext(ctx, rpctypes.TokenFieldNameGRPC)

	m.mu.Lock()
	defer m.mu.Unlock()
	return len(sent) > 0 && m.tokens[sent[0]]
}

func (m *member) logIn(ctx context.Context) (*pb.AuthenticateResponse, error) {
	token := strconv.FormatInt(m.cluster.logins.Add(1), 10)
	retry.Sleep(ctx, m.enqueueLogin())
	if err := ctx.Err(); err != nil {
		return nil, err
	}

	// A member that is down learns of the token from the log when it is back.
	for _, each := range m.cluster.members {
		each.mu.Lock()
		each.tokens[token] = true
		each.mu.Unlock()
	}
	return &pb.AuthenticateResponse{Token: token}, nil
}

// enqueueLogin returns how long a login will take. The member spends that time even if the login is canceled.
func (m *member) enqueueLogin() time.Duration {
	work := passwordCheck * time.Duration(m.cluster.weight.Load()) / coresPerMember

	m.mu.Lock()
	defer m.mu.Unlock()
	ahead := max(time.Until(m.busyUntil), 0)
	m.busyUntil = time.Now().Add(ahead + work)
	return ahead + passwordCheck
}
