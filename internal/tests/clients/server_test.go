//go:build check

// Package clients tests the package with older versions of etcd's client. scripts/older-client.sh
// copies it into a module that pins one. It can't use internal/etcdtest, whose embedded server needs
// the current client.
package clients

import (
	"cmp"
	"context"
	"net"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.uber.org/zap"
)

// server is an etcd in a child process.
type server struct {
	dir, clientURL, peerURL string
	cmd                     *exec.Cmd
}

func freeURL(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	return "http://" + l.Addr().String()
}

func (s *server) start(t *testing.T) {
	s.cmd = exec.Command(cmp.Or(os.Getenv("ETCD_BINARY"), "etcd"), "--data-dir", s.dir,
		"--listen-client-urls", s.clientURL, "--advertise-client-urls", s.clientURL,
		"--listen-peer-urls", s.peerURL, "--initial-advertise-peer-urls", s.peerURL,
		"--initial-cluster", "default="+s.peerURL)
	require.NoError(t, s.cmd.Start())
}

func (s *server) stop(t *testing.T) {
	require.NoError(t, s.cmd.Process.Kill())
	_ = s.cmd.Wait() // reports the signal
}

// fixture is a new server with a client.
type fixture struct {
	ctx    context.Context
	server *server
	client *clientv3.Client
}

// eachClient runs the test with a plain client and in a namespace, which take different paths
// through the package.
func eachClient(t *testing.T, test func(*testing.T, fixture)) {
	for _, kind := range []string{"plain", "namespace"} {
		t.Run(kind, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			s := &server{dir: t.TempDir(), clientURL: freeURL(t), peerURL: freeURL(t)}
			s.start(t)
			t.Cleanup(func() { s.stop(t) })
			c, err := clientv3.New(clientv3.Config{Endpoints: []string{s.clientURL}, Logger: zap.NewNop()})
			require.NoError(t, err)
			t.Cleanup(func() { c.Close() })
			if kind == "namespace" {
				c.KV = namespace.NewKV(c.KV, "ns/")
				c.Watcher = namespace.NewWatcher(c.Watcher, "ns/")
				c.Lease = namespace.NewLease(c.Lease, "ns/")
			}
			_, err = c.Get(ctx, "ready")
			require.NoError(t, err)
			test(t, fixture{ctx, s, c})
		})
	}
}

func (f fixture) waitForKeys(t *testing.T, prefix string, n int64) {
	require.Eventually(t, func() bool {
		resp, err := f.client.Get(f.ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		return err == nil && resp.Count == n
	}, time.Minute, 10*time.Millisecond)
}
