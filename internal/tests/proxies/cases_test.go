//go:build check

package proxies

import (
	"cmp"
	"os"
	"sync"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest"
)

const members = 3

// A setup is a proxy with or without TLS, and the cluster for it.
type setup struct {
	proxy     proxy
	certs     certs // empty without TLS
	cluster   *etcdtest.Cluster
	endpoints []string // at which the members serve the proxy
}

func newSetup(t *testing.T, p proxy, secure bool) setup {
	t.Helper()
	if !secure {
		cluster := etcdtest.New(t, etcdtest.Members(members))
		return setup{proxy: p, cluster: cluster, endpoints: cluster.Endpoints()}
	}
	c := newCerts(t)
	cluster := etcdtest.New(t, etcdtest.Members(members), etcdtest.TLS(c.server(), c.ca()))
	return setup{proxy: p, certs: c, cluster: cluster, endpoints: cluster.TLSEndpoints()}
}

// startProxy runs the proxy in front of the endpoints until the test ends, and returns how clients reach it.
func (s setup) startProxy(t *testing.T, endpoints []string) clientv3.Config {
	t.Helper()
	address := etcdtest.FreeAddress(t)
	config, block := etcdtest.ClientConfig(address), documentedBlock(t, s.proxy.name)
	if s.certs != "" {
		config.TLS, block = s.certs.clientConfig(t), withTLS(t, block, s.proxy.name, s.certs)
	}
	s.proxy.start(t, withAddresses(t, block, address, endpoints), address)
	return config
}

// eachCase runs a subtest for each setup and fault.
func eachCase(t *testing.T, test func(*testing.T, setup, fault)) {
	// An embedded member can't be frozen.
	t.Setenv("ETCD_BINARY", cmp.Or(os.Getenv("ETCD_BINARY"), "etcd"))

	// The cases mostly wait, and t.Parallel would run only one for each core.
	var cases sync.WaitGroup
	for _, p := range proxies {
		for security, secure := range map[string]bool{"plain": false, "TLS": true} {
			for _, f := range faults {
				cases.Go(func() {
					t.Run(p.name+"/"+security+"/"+f.name, func(t *testing.T) { test(t, newSetup(t, p, secure), f) })
				})
			}
		}
	}
	cases.Wait()
}
