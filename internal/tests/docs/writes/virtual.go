package writes

import (
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/rawclient"
)

// A Scene is a server in virtual time with two ordinary clients.
type Scene struct {
	Client  *clientv3.Client
	Faults  *Faults          // of the writes of Client
	Network *virtual.Network // of Client
	Other   *clientv3.Client // has no faults
}

// RunScene calls test with a new Scene, whose faults apply to the writes below the prefix.
func RunScene(t *testing.T, prefix string, test func(*testing.T, Scene)) {
	t.Helper()
	virtual.Run(t, virtual.Options{}, func(b *virtual.Bubble) {
		s := Scene{Faults: Below(prefix)}
		s.Client, s.Network = b.Client("client", rawclient.Own(s.Faults.DialOption())...)
		s.Other, _ = b.Client("other")
		test(b.T(), s)
	})
}

// Run is [RunScene] for a test that needs only the first client and its faults.
func Run(t *testing.T, prefix string, test func(*testing.T, *clientv3.Client, *Faults)) {
	t.Helper()
	RunScene(t, prefix, func(t *testing.T, s Scene) { test(t, s.Client, s.Faults) })
}
