package compat

import (
	"context"
	"fmt"
	"strconv"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

// contender is a handle of a lock or an election.
type contender interface {
	acquire(ctx context.Context) error
	release(ctx context.Context) error
	Key() string
	Header() *pb.ResponseHeader
}

type lockHandle struct{ library.Mutex }

func (l lockHandle) acquire(ctx context.Context) error { return l.Lock(ctx) }
func (l lockHandle) release(ctx context.Context) error { return l.Unlock(ctx) }

type candidate struct {
	library.Election

	value string
}

func (c candidate) acquire(ctx context.Context) error { return c.Campaign(ctx, c.value) }
func (c candidate) release(ctx context.Context) error { return c.Resign(ctx) }

// party is a participant: a client, a session, and its handles.
type party struct {
	*env
	client  *clientv3.Client
	faults  *fault.Faults
	proxy   *fault.Proxy     // nil unless it was asked for, and in virtual time
	network *virtual.Network // likewise, and in real time
	session library.Session
	handles []contender
}

// partyOptions are the options of a participant.
type partyOptions struct {
	ttl    int
	proxy  bool
	client *clientv3.Client
}

func (e *env) party(o partyOptions) *party {
	e.Helper()
	p := &party{env: e, client: o.client}
	switch {
	case o.proxy && e.bubble != nil:
		p.client, p.network = e.remote()
	case o.proxy:
		p.proxy = e.proxy()
		p.client = e.client(p.proxy.Endpoint())
	case p.client == nil:
		p.client = e.client()
	}
	p.faults = e.faultsOf(p.client)
	p.session = e.session(p.client, library.SessionOptions{TTL: o.ttl})
	p.handles = []contender{p.handle()}
	if e.pair {
		p.handles = append(p.handles, p.handle())
	}
	return p
}

// whileDisconnected breaks the party's connection, and lets it reconnect after f has returned.
func (p *party) whileDisconnected(f func()) {
	if p.network != nil {
		p.network.Stall(time.Second)
		p.network.Cut()
	} else {
		p.proxy.Refuse()
		p.proxy.Cut()
		defer p.proxy.Accept()
	}
	f()
}

// handle returns a new handle of the session.
func (p *party) handle() contender {
	if p.form == candidacy {
		return candidate{p.session.NewElection(p.name), p.place()}
	}
	return lockHandle{p.session.NewMutex(p.name)}
}

// place returns the session's key in the queue.
func (p *party) place() string { return p.name + "/" + strconv.FormatInt(int64(p.session.Lease()), 16) }

// acquire calls all handles at the same time. They have to return the same.
func (p *party) acquire(ctx context.Context) error {
	var calls []*etcdtest.Call
	for _, h := range p.handles {
		calls = append(calls, etcdtest.Go(func() error { return h.acquire(ctx) }))
	}
	<-calls[0].Done()
	for _, c := range calls[1:] {
		if !returned(c, handed) || c.Err() != calls[0].Err() {
			return fmt.Errorf("two handles of a session: one %v, the other %v", calls[0].Err(), c.Err())
		}
	}
	return calls[0].Err()
}

// start starts an acquisition in the background.
func (p *party) start(ctx context.Context) *etcdtest.Call {
	return etcdtest.Go(func() error { return p.acquire(ctx) })
}

// noticed reports whether the party, which waits, has noticed an event: it has started another watch, or has read the
// queue. Upstream's does neither: its client resumes the watch, and the wait ends if that fails.
func (p *party) noticed(watches, gets int) bool {
	return ours(p.lib) && (p.faults.Count(fault.Watch) > watches || p.faults.Count(fault.Get) > gets)
}

// queue starts the party, and returns when it is the nth in the queue, each handle has sent its join, and it watches.
// The handles of this package may share a watch, which may be that of an earlier wait.
func (p *party) queue(ctx context.Context, n int) *etcdtest.Call {
	p.Helper()
	joins, watches := p.faults.Count(fault.Txn)+len(p.handles), p.faults.Count(fault.Watch)+1
	if ours(p.lib) {
		watches = 1
	}
	call := p.start(ctx)
	p.waitKeys(n)
	etcdtest.Eventually(p, func() bool {
		return !call.Running() || p.faults.Count(fault.Txn) >= joins && p.faults.Count(fault.Watch) >= watches
	}, "%d transactions and %d watches", joins, watches)
	if returned(call, dwell) {
		p.Fatalf("a call that should wait returned %v", call.Err())
	}
	return call
}

// release releases all handles, one after the other.
func (p *party) release(ctx context.Context) error {
	var first error
	for _, h := range p.handles {
		if err := h.release(ctx); err != nil && first == nil {
			first = err
		}
	}
	return first
}

// revoke revokes the lease of the party with another client.
func (p *party) revoke() {
	p.Helper()
	_, err := p.plain.Revoke(p.Context(), p.session.Lease())
	p.must(err)
}

// owns reports whether the party's key is the oldest in the queue.
func (p *party) owns() bool {
	line := p.queued()
	return len(line) > 0 && string(line[0].Key) == p.place()
}
