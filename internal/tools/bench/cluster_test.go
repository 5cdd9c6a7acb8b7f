package bench

import (
	"errors"
	"net/rpc"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/rawclient"
)

var (
	single   = Setup{Name: "single", Members: 1}
	durable  = Setup{Name: "durable", Members: 3, Fsync: true}
	password = Setup{Name: "password", Members: 1, Password: true}

	durablePassword = Setup{Name: "durable-password", Members: 3, Fsync: true, Password: true}
)

// cluster is the parent's view of a [Host].
type cluster struct {
	host     *rpc.Client
	process  *os.Process
	admin    *clientv3.Client  // without added latency
	user     string            // empty without authentication
	password string            // of all users
	rtt      time.Duration     // added to new connections
	options  []grpc.DialOption // of new clients
}

func startCluster(b *testing.B, s Setup) cluster {
	self, err := os.Executable()
	require.NoError(b, err)
	cmd := exec.Command(self, "-serve")
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	require.NoError(b, err)
	out, err := cmd.StdoutPipe()
	require.NoError(b, err)
	require.NoError(b, cmd.Start())
	c := cluster{host: rpc.NewClient(pipes{out, in}), process: cmd.Process}
	b.Cleanup(func() { require.NoError(b, errors.Join(c.host.Close(), cmd.Wait())) })

	var endpoints []string
	require.NoError(b, c.host.Call("Host.Start", s, &endpoints))
	c.admin = etcdtest.Dial(b, endpoints...)
	if s.Password {
		c.enableAuth(b)
	}
	return c
}

// enableAuth makes clients log in as an ordinary user, because etcd checks no permissions for root.
func (c *cluster) enableAuth(b *testing.B) {
	c.password = "secret"
	require.NoError(b, etcdtest.EnableAuth(b.Context(), c.admin, c.password, etcdtest.Users{"service": {""}}))
	c.user = "root"
	c.admin = c.client(b)
	c.user = "service"
}

// withRTT returns the cluster as seen from the given distance.
func (c cluster) withRTT(rtt time.Duration) cluster {
	c.rtt = rtt
	return c
}

// route returns the host and port at which target is reached with the added latency.
func (c cluster) route(b *testing.B, target string) string {
	if c.rtt > 0 {
		require.NoError(b, c.host.Call("Host.Proxy", Route{target, c.rtt}, &target))
	}
	return strings.TrimPrefix(target, "http://")
}

func (c cluster) client(b *testing.B, opts ...grpc.DialOption) *clientv3.Client {
	config := etcdtest.ClientConfig()
	config.DialOptions = append(rawclient.Own(opts...), c.options...)
	config.Username, config.Password = c.user, c.password
	for _, endpoint := range c.admin.Endpoints() {
		config.Endpoints = append(config.Endpoints, c.route(b, endpoint))
	}
	client, err := clientv3.New(config)
	require.NoError(b, err)
	b.Cleanup(func() { client.Close() })
	return client
}

// pause stops all members for a while, as a stalled host does.
func (c cluster) pause(b *testing.B, length time.Duration) {
	require.NoError(b, etcdtest.Suspend(c.process))
	time.Sleep(length)
	require.NoError(b, etcdtest.Resume(c.process))
}

// restart returns when a single member serves requests again.
func (c cluster) restart(b *testing.B, downtime time.Duration) {
	require.NoError(b, c.host.Call("Host.Restart", downtime, nil))
}

// reset deletes all keys and their history, which would slow down the next library.
func (c cluster) reset(b *testing.B) {
	_, err := c.admin.Put(b.Context(), "reset", "") // so that there is a new revision to compact
	require.NoError(b, err)
	resp, err := c.admin.Delete(b.Context(), "", clientv3.WithPrefix())
	require.NoError(b, err)
	_, err = c.admin.Compact(b.Context(), resp.Header.Revision, clientv3.WithCompactPhysical())
	require.NoError(b, err)
}

func (c cluster) usage(b *testing.B) (u Usage) {
	require.NoError(b, c.host.Call("Host.Usage", struct{}{}, &u))
	return u
}

func (c cluster) liveMemory(b *testing.B) (size float64) {
	require.NoError(b, c.host.Call("Host.LiveMemory", struct{}{}, &size))
	return size
}

func (c cluster) raftIndex(b *testing.B) (index uint64) {
	for _, endpoint := range c.admin.Endpoints() {
		status, err := c.admin.Status(b.Context(), endpoint)
		require.NoError(b, err)
		index = max(index, status.RaftIndex)
	}
	return index
}
