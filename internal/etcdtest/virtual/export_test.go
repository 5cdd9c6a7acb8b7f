package virtual

import (
	"context"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.uber.org/zap"
)

// Outside makes a client as those of a bubble are, with a connection or without, on a server that
// runs in real time. Closing it leaves the server.
func Outside(etcd *etcdserver.EtcdServer, bare bool) (client *clientv3.Client, closing func()) {
	l := newLife(etcd)
	b := &Bubble{begin: time.Now(), server: &Server{life: l}, instants: make(map[int64]struct{})}
	if client, _ = b.Client("outside"); bare {
		client.Close()
		client, _ = b.BareClient("outside")
	}
	return client, func() {
		client.Close()
		l.cancel()
		b.calls.Wait()
		l.calls.Wait()
	}
}

// BareClient is Client for a client as etcd's own services have it: it has no connection, and
// no call is repeated by it. That costs less.
func (b *Bubble) BareClient(name string) (*clientv3.Client, *Network) {
	n := newNetwork(b, name)
	return b.add(n, newBareClient(n))
}

// newBareClient is a client as the server's v3client makes it: without a connection, and
// without what client/v3 puts around one.
func newBareClient(n *Network) *clientv3.Client {
	c := clientv3.NewCtxClient(context.Background(), clientv3.WithZapLogger(zap.NewNop()))
	c.KV = clientv3.NewKVFromKVClient(etcdserverpb.NewKVClient(n), c)
	c.Lease = clientv3.NewLeaseFromLeaseClient(etcdserverpb.NewLeaseClient(n), c, time.Second)
	c.Watcher = clientv3.NewWatchFromWatchClient(etcdserverpb.NewWatchClient(n), c)
	c.Cluster = clientv3.NewClusterFromClusterClient(etcdserverpb.NewClusterClient(n), c)
	c.Auth = clientv3.NewAuthFromAuthClient(etcdserverpb.NewAuthClient(n), c)
	c.Maintenance = clientv3.NewMaintenanceFromMaintenanceClient(etcdserverpb.NewMaintenanceClient(n), c)
	return c
}
