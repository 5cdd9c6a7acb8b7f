package virtual

import (
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver"
)

// Outside returns a client like those of a bubble, for a server that runs in real time. Closing it
// leaves the server running.
func Outside(etcd *etcdserver.EtcdServer) (client *clientv3.Client, closing func()) {
	l := newLife(etcd)
	b := &Bubble{begin: time.Now(), server: &Server{life: l}, instants: make(map[int64]struct{})}
	client, _ = b.Client("outside")
	return client, func() {
		client.Close()
		l.cancel()
		b.calls.Wait()
		l.calls.Wait()
	}
}
