package writes

import (
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/rawclient"
)

// Run calls test in virtual time, with an ordinary client whose writes below the prefix are subject to the faults.
func Run(t *testing.T, prefix string, test func(*testing.T, *clientv3.Client, *Faults)) {
	t.Helper()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		faults := Below(prefix)
		client, _ := b.Client("client", rawclient.Own(faults.DialOption())...)
		test(b.T(), client, faults)
	})
}
