package compat

import (
	"errors"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/rawclient"
)

// client returns a new client on the path of the run.
func (e *env) client(endpoints ...string) *clientv3.Client {
	switch {
	case e.bubble != nil && e.path == inProcess:
		c := v3client.New(e.bubble.Server().Etcd())
		e.Cleanup(func() { c.Close() })
		return c
	case e.bubble != nil:
		c, _ := e.remote()
		return c
	case e.path == inProcess:
		return e.cluster.InProcess(e)
	}

	if len(endpoints) == 0 {
		endpoints = e.cluster.Endpoints()
	}
	if e.auth {
		return e.login("root", endpoints...)
	}
	return e.dial(etcdtest.ClientConfig(endpoints...))
}

// login returns a client of a user.
func (e *env) login(user string, endpoints ...string) *clientv3.Client {
	cfg := etcdtest.ClientConfig(endpoints...)
	cfg.Username, cfg.Password = user, password
	return e.dial(cfg)
}

// dial returns a client in real time.
func (e *env) dial(cfg clientv3.Config) *clientv3.Client {
	faults, opts := fault.Intercept()
	cfg.DialOptions = opts
	c, err := clientv3.New(cfg)
	e.must(err)
	e.Cleanup(func() { c.Close() })
	e.adopt(c, faults)
	return c
}

// remote returns a client in virtual time, and its network. The options don't affect the kind of client.
func (e *env) remote(more ...grpc.DialOption) (*clientv3.Client, *virtual.Network) {
	faults, opts := fault.Intercept()
	c, n := e.bubble.Client(fmt.Sprint(e.clients.Add(1)), append(opts, more...)...)
	e.adopt(c, faults)
	return c, n
}

// adopt gives a new client the namespace and the wrappers of the run, if it has them. If it has no
// wrappers, the case fails unless the client is still ordinary at its end.
func (e *env) adopt(c *clientv3.Client, faults *fault.Faults) {
	if e.path == namespaced {
		const ns = "tenant/"
		c.KV = namespace.NewKV(c.KV, ns)
		c.Watcher = namespace.NewWatcher(c.Watcher, ns)
		c.Lease = namespace.NewLease(c.Lease, ns)
	}
	if e.wrapped {
		faults = fault.Wrap(c)
	} else {
		e.Cleanup(func() {
			if err := ordinary(c); err != nil {
				e.Errorf("the case has not run with ordinary clients: %v", err)
			}
		})
	}
	e.faults.Store(c, faults)
}

// faultsOf returns the faults of a client. An in-process one has no connection to intercept, so it is
// wrapped now, and must not be in use yet.
func (e *env) faultsOf(c *clientv3.Client) *fault.Faults {
	if e.path == inProcess {
		return fault.Wrap(c)
	}
	faults, _ := e.faults.Load(c)
	return faults.(*fault.Faults)
}

// ordinary returns nil if the library sends the requests, watches and renewals of the client by itself.
func ordinary(c *clientv3.Client) error {
	var errs []error
	raw := rawclient.New(c)
	if raw.KVReplaced() {
		errs = append(errs, errors.New("KV is replaced"))
	}
	if raw.LeaseRetries() {
		errs = append(errs, errors.New("Lease is replaced"))
	}
	if _, ok := raw.WatchPrefix(); !ok {
		errs = append(errs, errors.New("Watcher is replaced"))
	}
	return errors.Join(errs...)
}
