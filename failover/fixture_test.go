package failover_test

import (
	"context"
	"fmt"
	"net"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"go.etcd.io/etcd/server/v3/etcdserver/txn"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"example.com/etcd/concurrency/failover"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/rawclient"
)

// moveTime is how long it may take to leave a bad member of a quick cluster.
const moveTime = 200 * time.Millisecond

// cluster is a real etcd in virtual time, behind three gRPC servers that stand for its members.
type cluster struct {
	t        *testing.T
	etcd     *etcdserver.EtcdServer
	members  []*member
	direct   *clientv3.Client // meets no faults
	warnings *observer.ObservedLogs
	logger   *zap.Logger
}

func inVirtualTime(t *testing.T, test func(*testing.T, *cluster), opts ...grpc.ServerOption) {
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		core, warnings := observer.New(zap.WarnLevel)
		c := &cluster{t: b.T(), etcd: b.Server().Etcd(), warnings: warnings, logger: zap.New(core)}
		c.direct, _ = b.Client("direct")
		for i := range 3 {
			m := &member{id: uint64(i + 1), endpoint: fmt.Sprintf("member%d:2379", i), changed: make(chan struct{})}
			m.start(c.etcd, opts...)
			c.t.Cleanup(func() { m.server.Stop() })
			c.members = append(c.members, m)
		}
		test(c.t, c)
	})
}

// client returns a client with the failover options, which come after those that configure sets.
func (c *cluster) client(configure ...func(*clientv3.Config)) *clientv3.Client {
	return c.clientWith(failover.DialOptions(), configure...)
}

// clientWith is client with the given options in place of the failover options.
func (c *cluster) clientWith(options []grpc.DialOption, configure ...func(*clientv3.Config)) *clientv3.Client {
	config := clientv3.Config{Endpoints: endpoints(c.members...), Logger: c.logger}
	for _, f := range configure {
		f(&config)
	}
	config.DialOptions = slices.Concat(config.DialOptions, clientkind.DialOptions(grpc.WithContextDialer(c.dial)), options)
	client, err := clientv3.New(config)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { client.Close() })
	return client
}

func endpoints(members ...*member) (list []string) {
	for _, m := range members {
		list = append(list, m.endpoint)
	}
	return list
}

func (c *cluster) dial(ctx context.Context, endpoint string) (net.Conn, error) {
	m := c.members[slices.Index(endpoints(c.members...), endpoint)]
	m.mu.Lock()
	listener := m.listener
	m.mu.Unlock()
	return listener.DialContext(ctx)
}

// inUse finds out with a read which member the client uses. The counts of requests begin again afterwards.
func (c *cluster) inUse(client *clientv3.Client) *member {
	c.t.Helper()
	c.forget()
	_, err := client.Get(c.t.Context(), "key", clientv3.WithCountOnly())
	require.NoError(c.t, err)
	etcdtest.Settle()
	i := slices.IndexFunc(c.members, func(m *member) bool { return m.count("inUse") > 0 })
	require.Equal(c.t, 1, c.count("inUse"))
	c.forget()
	return c.members[i]
}

func (c *cluster) except(m *member) []*member {
	return slices.DeleteFunc(slices.Clone(c.members), func(other *member) bool { return other == m })
}

func (c *cluster) count(kind string) (n int) {
	for _, m := range c.members {
		n += m.count(kind)
	}
	return n
}

// probes counts all requests that the failover options send of their own accord.
func (c *cluster) probes() int { return c.count("probe") + c.count("empty Txn") }

func (c *cluster) forget() {
	for _, m := range c.members {
		m.mu.Lock()
		m.counts = nil
		m.mu.Unlock()
	}
}

func (c *cluster) setAll(f fault) {
	for _, m := range c.members {
		m.set(f)
	}
}

// A fault says how long a member holds a request or a message, and whether it then refuses it. The kind is the
// name of the method, "probe", "local read", "empty Txn" or "read-only Txn". For the responses on a stream,
// " response" is appended.
type fault func(kind string) (delay time.Duration, err error)

const forever = 1000 * time.Hour

func slow(d time.Duration) fault { return func(string) (time.Duration, error) { return d, nil } }

func refusing(err error) fault { return func(string) (time.Duration, error) { return 0, err } }

// only limits f to some kinds.
func only(f fault, kinds ...string) fault {
	return func(kind string) (time.Duration, error) {
		if !slices.Contains(kinds, kind) {
			return 0, nil
		}
		return f(kind)
	}
}

var frozen = slow(forever)

type member struct {
	id        uint64
	endpoint  string
	server    *grpc.Server
	elections atomic.Uint64 // added to the term in responses

	mu       sync.Mutex // guards the fields below
	listener *bufconn.Listener
	fault    fault
	changed  chan struct{}  // closed when the fault is replaced
	counts   map[string]int // of the requests and streams that have arrived, by kind
}

func (m *member) start(etcd *etcdserver.EtcdServer, opts ...grpc.ServerOption) {
	s := grpc.NewServer(append(slices.Clip(opts), grpc.UnaryInterceptor(m.serveRequest), grpc.StreamInterceptor(m.serveStream),
		grpc.WaitForHandlers(true))...)
	pb.RegisterKVServer(s, v3rpc.NewQuotaKVServer(etcd))
	pb.RegisterWatchServer(s, v3rpc.NewWatchServer(etcd))
	pb.RegisterLeaseServer(s, v3rpc.NewQuotaLeaseServer(etcd))
	pb.RegisterAuthServer(s, v3rpc.NewAuthServer(etcd))
	m.mu.Lock()
	defer m.mu.Unlock()
	m.server, m.listener = s, bufconn.Listen(1<<16)
	go s.Serve(m.listener)
}

// set replaces the fault, also for what is being held. nil heals the member.
func (m *member) set(f fault) {
	m.mu.Lock()
	defer m.mu.Unlock()
	close(m.changed)
	m.fault, m.changed = f, make(chan struct{})
}

func (m *member) count(kind string) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.counts[kind]
}

func (m *member) arrived(kind string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.counts == nil {
		m.counts = map[string]int{}
	}
	m.counts[kind]++
}

// hold applies the fault.
func (m *member) hold(ctx context.Context, kind string) error {
	for {
		m.mu.Lock()
		f, changed := m.fault, m.changed
		m.mu.Unlock()
		if f == nil {
			return nil
		}
		delay, err := f(kind)
		select {
		case <-time.After(delay):
			return err
		case <-ctx.Done():
			return status.FromContextError(ctx.Err()).Err()
		case <-changed:
		}
	}
}

type response interface{ GetHeader() *pb.ResponseHeader }

func (m *member) serveRequest(ctx context.Context, req any, info *grpc.UnaryServerInfo, serve grpc.UnaryHandler) (any, error) {
	kind := path.Base(info.FullMethod)
	switch req := req.(type) {
	case *pb.RangeRequest:
		switch {
		case req.Serializable || len(req.Key) == 0:
			kind = "local read"
		case string(req.Key) == rawclient.PingKey:
			kind = "probe"
		case string(req.Key) == "key" && req.CountOnly:
			kind = "inUse"
		}
	case *pb.TxnRequest:
		if len(req.Compare)+len(req.Success)+len(req.Failure) == 0 {
			kind = "empty Txn"
		} else if txn.IsTxnReadonly(req) {
			kind = "read-only Txn"
		}
	}
	m.arrived(kind)
	if err := m.hold(ctx, kind); err != nil {
		return nil, err
	}
	resp, err := serve(ctx, req)
	if err == nil {
		header := resp.(response).GetHeader()
		header.MemberId, header.RaftTerm = m.id, header.RaftTerm+m.elections.Load()
	}
	return resp, err
}

func (m *member) serveStream(service any, s grpc.ServerStream, info *grpc.StreamServerInfo, serve grpc.StreamHandler) error {
	kind := path.Base(info.FullMethod)
	m.arrived(kind)
	return serve(service, heldStream{s, m, kind})
}

// heldStream applies the fault to the messages of both directions.
type heldStream struct {
	grpc.ServerStream
	member *member
	kind   string
}

func (s heldStream) RecvMsg(msg any) error {
	if err := s.ServerStream.RecvMsg(msg); err != nil {
		return err
	}
	return s.member.hold(s.Context(), s.kind)
}

func (s heldStream) SendMsg(msg any) error {
	if err := s.member.hold(s.Context(), s.kind+" response"); err != nil {
		return err
	}
	if resp, ok := msg.(response); ok && resp.GetHeader() != nil {
		resp.GetHeader().MemberId = s.member.id
	}
	return s.ServerStream.SendMsg(msg)
}

// within fails the test unless f succeeds within d.
func within(t *testing.T, d time.Duration, f func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	require.NoError(t, f(ctx))
}

func get(client *clientv3.Client) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := client.Get(ctx, "key")
		return err
	}
}

func put(client *clientv3.Client) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := client.Put(ctx, "key", "value")
		return err
	}
}

// load begins n calls of f at the interval, each with the timeout, and returns how many have failed.
func load(t *testing.T, n int, interval, timeout time.Duration, f func(context.Context) error) (failed int) {
	var calls []*etcdtest.Call
	for range n {
		calls = append(calls, etcdtest.Go(func() error {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			return f(ctx)
		}))
		time.Sleep(interval)
	}
	for _, call := range calls {
		if <-call.Done(); call.Err() != nil {
			failed++
		}
	}
	return failed
}
