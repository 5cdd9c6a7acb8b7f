package etcdtest

import (
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"example.com/etcd/concurrency/internal/etcdtest/clientkind"
)

// ClientConfig is the configuration of all clients here, for tests that change
// something in it. It is what programs use, so that tests see the pauses that gRPC
// makes before it dials a lost connection again; only the log is off. [clientkind] selects its dial options.
func ClientConfig(endpoints ...string) clientv3.Config {
	return clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop(), DialOptions: clientkind.DialOptions()}
}

// NewClient connects to endpoints. The caller closes the client.
func NewClient(endpoints ...string) (*clientv3.Client, error) {
	return clientv3.New(ClientConfig(endpoints...))
}

// Dial connects to endpoints, such as those of a proxy, until the test ends.
func Dial(tb testing.TB, endpoints ...string) *clientv3.Client {
	tb.Helper()
	client, err := NewClient(endpoints...)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { client.Close() })
	return client
}

// NewClient connects to all members. The caller closes the client.
func (c *Cluster) NewClient() (*clientv3.Client, error) { return NewClient(c.Endpoints()...) }

// Client connects to all members until the test ends. Each call gives a client
// with connections of its own.
func (c *Cluster) Client(tb testing.TB) *clientv3.Client {
	tb.Helper()
	return Dial(tb, c.Endpoints()...)
}

// MemberClient connects to member i alone until the test ends.
func (c *Cluster) MemberClient(tb testing.TB, i int) *clientv3.Client {
	tb.Helper()
	return Dial(tb, c.Endpoint(i))
}

// Dial connects to endpoints, as the function Dial does.
func (c *Cluster) Dial(tb testing.TB, endpoints ...string) *clientv3.Client {
	tb.Helper()
	return Dial(tb, endpoints...)
}
