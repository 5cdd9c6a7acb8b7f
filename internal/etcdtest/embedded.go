package etcdtest

import (
	"cmp"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/etcdtest/datadir"
)

// embedded is a member that runs inside the process.
type embedded struct {
	etcd *embed.Etcd

	mu   sync.Mutex // each listener registers its gRPC server from a goroutine of its own
	grpc []*grpc.Server
}

// launchEmbedded starts member i inside the process.
func (c *Cluster) launchEmbedded(i int) (server, error) {
	m, srv := c.members[i], &embedded{}
	if err := datadir.Unlock(m.dir); err != nil {
		return nil, err
	}

	cfg := embed.NewConfig()
	cfg.Name, cfg.Dir = m.name, m.dir
	client, err := url.Parse(m.client)
	if err != nil {
		return nil, err
	}
	peer, err := url.Parse(m.peer)
	if err != nil {
		return nil, err
	}
	listen, err := url.Parse(m.listen)
	if err != nil {
		return nil, err
	}
	cfg.ListenClientUrls, cfg.AdvertiseClientUrls = []url.URL{*client}, []url.URL{*client}
	cfg.ListenPeerUrls, cfg.AdvertisePeerUrls = []url.URL{*listen}, []url.URL{*peer}
	cfg.InitialCluster = c.initialCluster()
	if m.joins {
		cfg.ClusterState = embed.ClusterStateFlagExisting
	}
	cfg.TickMs, cfg.ElectionMs = c.timing()
	cfg.UnsafeNoFsync = !c.fsync
	cfg.BcryptCost = 4 // the least: passwords in tests guard nothing
	// A fatal error would otherwise end the tests without a word.
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop().WithOptions(zap.WithFatalHook(zapcore.WriteThenPanic)))
	if m.links != nil {
		// What it calls itself is what tells the proxies who calls.
		cfg.PeerTLSInfo = transport.TLSInfo{
			CertFile: c.certFile(), KeyFile: c.certFile(), InsecureSkipVerify: true, ServerName: m.name,
		}
	}
	if c.tls != nil {
		secure, err := url.Parse(m.secure)
		if err != nil {
			return nil, err
		}
		cfg.ListenClientUrls, cfg.ClientTLSInfo = append(cfg.ListenClientUrls, *secure), *c.tls
	}
	cfg.MaxTxnOps = cmp.Or(c.maxTxnOps, cfg.MaxTxnOps)
	if c.config != nil {
		c.config(i, cfg)
	}
	register := cfg.ServiceRegister
	cfg.ServiceRegister = func(s *grpc.Server) {
		srv.mu.Lock()
		defer srv.mu.Unlock()
		srv.grpc = append(srv.grpc, s)
		if register != nil {
			register(s)
		}
	}
	if srv.etcd, err = embed.StartEtcd(cfg); err != nil {
		return nil, err
	}
	return srv, nil
}

// certFile has the key and the certificate of all members, which nobody checks.
func (c *Cluster) certFile() string { return filepath.Join(c.dir, "peers.pem") }

func (c *Cluster) writeCert() error {
	cert, key, err := SelfSigned("peer")
	if err != nil {
		return err
	}
	return os.WriteFile(c.certFile(), append(cert, key...), 0o600)
}

func (e *embedded) stop() {
	e.mu.Lock()
	servers := e.grpc
	e.mu.Unlock()

	// Close by itself waits: for open watches to end, for a peer to take over
	// the leadership, and, in a member that never found a quorum, for ever.
	for _, s := range servers {
		s.Stop()
	}
	e.etcd.Server.HardStop()
	e.etcd.Close()
}

// InProcess is a client that calls member 0 directly, without a connection, as
// etcd's own services do. It takes embedded servers.
func (c *Cluster) InProcess(tb testing.TB) *clientv3.Client {
	tb.Helper()
	client := v3client.New(c.Server(tb))
	tb.Cleanup(func() { client.Close() })
	return client
}

// Server is the etcd server of member 0. It takes embedded servers.
func (c *Cluster) Server(tb testing.TB) *etcdserver.EtcdServer {
	tb.Helper()
	server := c.Running(0)
	if server == nil {
		tb.Fatal(errNotEmbedded)
	}
	return server
}

// Running is the etcd server of member i, or nil if it is stopped or not embedded.
func (c *Cluster) Running(i int) *etcdserver.EtcdServer {
	m := c.members[i]
	m.mu.Lock()
	defer m.mu.Unlock()
	if srv, ok := m.running.(*embedded); ok {
		return srv.etcd.Server
	}
	return nil
}
