package compat

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

const (
	// ample is long enough for anything that correct code does at once.
	ample = 10 * time.Second
	// handed is long enough for what correct code does once a cluster has another leader. The server
	// gives up requests that were sent to the old leader after six seconds.
	handed = 30 * time.Second
	// dwell is how long a test waits for a call that might return too early, if no state shows that it
	// won't.
	dwell = 300 * time.Millisecond
)

// path is how the clients of a case reach the server.
type path string

const (
	direct     path = "direct"
	inProcess  path = "in-process"
	namespaced path = "namespace"
)

// form is the kind of participant, for cases about the queue.
type form string

const (
	lock      form = "lock"
	candidacy form = "candidacy"
	// eitherForm makes a part run in both forms.
	eitherForm form = "either"
)

// variant is the setup of one run of a case.
type variant struct {
	path path
	form form
	// pair gives every participant two handles of its session, which are used at the same time.
	pair bool
	// wrapped wraps the KV, Lease and Watcher of every client. Otherwise clients are ordinary.
	wrapped bool
}

func (v variant) String() string {
	name := string(v.path) + " " + string(v.form)
	if v.pair {
		name += " pair"
	}
	if v.wrapped {
		name += " wrapped"
	}
	return name
}

// env is the environment of one run of a case.
type env struct {
	*testing.T
	variant
	lib     library.Library
	cluster *etcdtest.Cluster // nil in virtual time
	bubble  *virtual.Bubble   // nil in real time
	clients *atomic.Int64     // that were made in the bubble
	faults  *sync.Map         // by client; see [env.faultsOf]
	auth    bool
	// plain is a client of its own, without faults, on the same path.
	plain *clientv3.Client
	// name is the name of the lock or the election, and begins all keys of the run.
	name string
	// early is how long a test waits for a call that might return too early: ample if the row expects it.
	early time.Duration
}

// ours reports whether the package is this one and not upstream's.
func ours(lib library.Library) bool { return lib.Name == library.Here.Name }

func newEnv(t *testing.T, lib library.Library, v variant, p *part) *env {
	e := &env{T: t, variant: v, lib: lib, name: fmt.Sprintf("compat-%x", rand.Uint64()), early: dwell, faults: new(sync.Map)}
	if !ours(lib) && p.upstream != "" {
		e.early = ample
	}
	switch p.on {
	case authServer:
		e.auth = true
		e.cluster = secret.borrow(t)
	case ownServer:
		e.cluster = single.borrow(t)
	case threeMembers:
		e.cluster = triple.borrow(t)
	default:
		e.cluster = shared()
	}
	e.plain = e.client()
	return e
}

func newVirtualEnv(b *virtual.Bubble, lib library.Library, v variant) *env {
	e := &env{T: b.T(), variant: v, lib: lib, name: "compat", early: dwell, bubble: b, clients: new(atomic.Int64), faults: new(sync.Map)}
	e.plain = e.client()
	return e
}

// soon returns how long a call may take that has to return at once. The package promises a second,
// which only virtual time can check on a busy machine.
func (e *env) soon() time.Duration {
	if e.bubble == nil && ours(e.lib) {
		return ample
	}
	return time.Second
}

// stallable returns a client, and a function that holds up all its traffic for some time. In real time, the stall
// also lasts until letEnd is called, because on a busy machine [returned] waits for longer than it was asked to.
func (e *env) stallable() (c *clientv3.Client, stall func(time.Duration) (letEnd func())) {
	if e.bubble != nil {
		c, n := e.remote()
		return c, func(d time.Duration) func() {
			n.Stall(d)
			return func() {}
		}
	}

	p := e.proxy()
	return e.client(p.Endpoint()), func(d time.Duration) func() {
		p.Stall()
		end := time.Now().Add(d)
		return func() {
			timer := time.AfterFunc(time.Until(end), p.Resume)
			e.Cleanup(func() { timer.Stop() })
		}
	}
}

// restart restarts the only server.
func (e *env) restart() {
	if e.bubble == nil {
		e.must(e.cluster.Restart(0))
		return
	}
	e.bubble.Server().Stop()
	e.must(e.bubble.Server().Start())
}

func (e *env) must(err error) {
	e.Helper()
	if err != nil {
		e.Fatalf("not part of the case: %v", err)
	}
}

// session opens a session that ends with its client.
func (e *env) session(c *clientv3.Client, o library.SessionOptions) library.Session {
	e.Helper()
	s, err := e.lib.Open(c, o)
	e.must(err)
	return s
}

// proxy returns a proxy for the first member.
func (e *env) proxy() *fault.Proxy { return e.proxyOf(e.cluster.Endpoint(0)) }

func (e *env) proxyOf(endpoint string) *fault.Proxy {
	p, err := fault.NewProxy(endpoint)
	e.must(err)
	e.Cleanup(p.Close)
	return p
}

func (e *env) put(key, value string) int64 {
	e.Helper()
	resp, err := e.plain.Put(e.Context(), key, value)
	e.must(err)
	return resp.Header.Revision
}

func (e *env) value(key string) string {
	e.Helper()
	resp, err := e.plain.Get(e.Context(), key)
	e.must(err)
	if len(resp.Kvs) == 0 {
		return ""
	}
	return string(resp.Kvs[0].Value)
}

// compact writes 20 revisions and compacts the store at the last one.
func (e *env) compact() {
	e.Helper()
	var rev int64
	for i := range 20 {
		rev = e.put(e.name+"-other", strconv.Itoa(i))
	}
	_, err := e.plain.Compact(e.Context(), rev)
	e.must(err)
}

// queued returns the keys in the queue, the oldest first.
func (e *env) queued() []*mvccpb.KeyValue { return etcdtest.Keys(e, e.plain, e.name+"/") }

// waitKeys waits until n keys are in the queue.
func (e *env) waitKeys(n int) { etcdtest.WaitKeys(e, e.plain, e.name+"/", n) }

// leaves returns nil if the key is deleted within d.
func (e *env) leaves(key string, d time.Duration) error {
	ctx, cancel := context.WithCancel(e.Context())
	defer cancel()
	resp, err := e.plain.Get(ctx, key)
	if err != nil || len(resp.Kvs) == 0 {
		return err
	}
	ch := e.plain.Watch(ctx, key, clientv3.WithRev(resp.Header.Revision+1))
	gone := etcdtest.Go(func() error {
		for resp := range ch {
			for _, ev := range resp.Events {
				if ev.Type == mvccpb.Event_DELETE {
					return nil
				}
			}
		}
		return errors.New("the watch ended")
	})
	if !returned(gone, d) {
		return errors.New("the key stays")
	}
	return gone.Err()
}

// beat is the unit in which returned counts time.
const beat = 10 * time.Millisecond

// returned reports whether the call returns within d. It counts the ticks of a ticker, which drops those that are not
// received in time. So time in which this process did not run does not count.
func returned(c *etcdtest.Call, d time.Duration) bool {
	ticker := time.NewTicker(beat)
	defer ticker.Stop()
	for left := d / beat; left > 0; left-- {
		select {
		case <-c.Done():
			return true
		case <-ticker.C:
		}
	}
	return !c.Running()
}

// ends returns nil if the call returns want within d.
func ends(c *etcdtest.Call, d time.Duration, want error) error {
	switch {
	case !returned(c, d):
		return fmt.Errorf("still waiting after %v", d)
	case c.Err() != want:
		return fmt.Errorf("returned %v, not %v", c.Err(), want)
	}
	return nil
}

// closes reports whether the channel is closed within d.
func closes(ch <-chan struct{}, d time.Duration) bool {
	return returned(etcdtest.Go(func() error { <-ch; return nil }), d)
}
