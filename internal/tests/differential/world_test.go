package differential

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

// usualTTL is the TTL of most programs, and of all that have outages, in seconds.
const usualTTL = 6

// world runs a program with one of the packages.
type world struct {
	t        *testing.T
	ctx      context.Context
	lib      library.Library
	client   *clientv3.Client
	network  *virtual.Network
	name     string // of the lock or election
	election bool
	ttl      int
	leaseID  [maxSessions]int64 // see program

	sessions [maxSessions]library.Session
	handles  [maxSessions][handlesPerSession]*handle
	leaders  chan string        // what Observe has delivered since the last step
	queue    []*mvccpb.KeyValue // after the last step
}

// handle is a Mutex or an Election, and what the program knows about it.
type handle struct {
	mutex    library.Mutex
	election library.Election

	call     *etcdtest.Call // an acquisition whose result has not been collected
	cancel   context.CancelFunc
	observer *observer // beside that acquisition, or nil
	ticket   int64     // the create revision of the key that it has acquired or resumed, and not released

	unacquired, everHeld, follower bool // see difference
}

func (h *handle) acquire(ctx context.Context, value string) error {
	if h.election != nil {
		return h.election.Campaign(ctx, value)
	}
	return h.mutex.Lock(ctx)
}

func (h *handle) acquired(ticket int64) {
	h.ticket, h.unacquired, h.everHeld, h.follower = ticket, false, true, false
}

func (h *handle) release(ctx context.Context) error {
	h.ticket = 0
	if h.election != nil {
		return h.election.Resign(ctx)
	}
	return h.mutex.Unlock(ctx)
}

func (h *handle) key() string {
	if h.election != nil {
		return h.election.Key()
	}
	return h.mutex.Key()
}

func (h *handle) guard() clientv3.Cmp {
	if h.election != nil {
		return clientv3.Compare(clientv3.CreateRevision(h.election.Key()), "=", h.election.Rev())
	}
	return h.mutex.IsOwner()
}

// newWorld opens the sessions and the observer. They end with the bubble.
func newWorld(b *virtual.Bubble, lib library.Library, p program) *world {
	c, network := b.Client(lib.Name)
	name := lib.Name + p.name
	if p.namespaced {
		prefix := lib.Name + "/"
		name = p.name
		c.KV = namespace.NewKV(c.KV, prefix)
		c.Watcher = namespace.NewWatcher(c.Watcher, prefix)
		c.Lease = namespace.NewLease(c.Lease, prefix)
	}
	w := &world{
		t: b.T(), ctx: b.T().Context(), lib: lib, client: c, network: network,
		name: name, election: p.election, ttl: p.ttl, leaseID: p.leaseID,
	}
	for i := range w.sessions {
		w.open(i)
	}
	if w.election {
		w.leaders = make(chan string, stepsPerProgram)
		// An observer outlives its session.
		responses := w.sessions[0].NewElection(w.name).Observe(w.ctx)
		go func() {
			for resp := range responses {
				w.leaders <- abbreviate(resp.Kvs[0].Value)
			}
		}()
	}
	return w
}

func (w *world) open(session int) {
	id := w.leaseID[session]
	if id != 0 {
		if w.lib.Name == library.Upstream.Name {
			id ^= 4 // the worlds share the server
		}
		_, err := clientv3.RetryLeaseClient(w.client).LeaseGrant(w.ctx, &pb.LeaseGrantRequest{ID: id, TTL: int64(w.ttl)})
		require.NoError(w.t, err)
	}
	s, err := w.lib.Open(w.client, library.SessionOptions{TTL: w.ttl, Lease: clientv3.LeaseID(id)})
	require.NoError(w.t, err)
	w.sessions[session] = s
	for i := range w.handles[session] {
		w.handles[session][i] = w.newHandle(s)
	}
}

func (w *world) newHandle(s library.Session) *handle {
	if w.election {
		return &handle{election: s.NewElection(w.name)}
	}
	return &handle{mutex: s.NewMutex(w.name)}
}

// do runs a step and returns its result. Acquisitions deliver theirs to [world.observe].
func (w *world) do(s step) string {
	session, h := w.sessions[s.session], w.handles[s.session][s.handle]
	canceled, cancel := context.WithCancel(w.ctx)
	cancel()
	switch s.op {
	case acquire:
		w.begin(h, func(ctx context.Context) error { return h.acquire(ctx, s.value()) })
	case observeAndRun:
		w.begin(h, func(ctx context.Context) error {
			h.observer = w.startObserver(ctx, h.election)
			return h.acquire(ctx, s.value())
		})
	case acquireCanceled:
		w.begin(h, func(context.Context) error { return h.acquire(canceled, s.value()) })
	case tryLock:
		w.begin(h, h.mutex.TryLock)
	case cancelWait:
		if h.call != nil {
			h.cancel()
		}
	case release:
		return w.describe(h.release(w.ctx))
	case releaseCanceled:
		return w.describe(h.release(canceled))
	case drop:
		if h.call == nil {
			*h = *w.newHandle(session)
		}
	case key:
		if key := h.key(); key != "\x00" { // which may also be the name
			return w.label(key)
		}
		return "\x00"
	case guard:
		resp, err := w.client.Txn(w.ctx).If(h.guard()).Commit()
		if err != nil {
			return w.describe(err)
		}
		return fmt.Sprint(resp.Succeeded)
	case proclaim, leader, rev, resume:
		return w.doElection(s, h)
	case transact:
		return w.transact(s.arg)
	default:
		return w.doSession(s)
	}
	return ""
}

// begin starts an acquisition, unless the handle is waiting already.
func (w *world) begin(h *handle, call func(context.Context) error) {
	if h.call == nil {
		ctx, cancel := context.WithCancel(w.ctx)
		h.call, h.cancel = etcdtest.Go(func() error { return call(ctx) }), cancel
		h.unacquired = true
		if h.follower {
			h.ticket, h.everHeld = 0, false
		}
	}
}

func (w *world) doElection(s step, h *handle) string {
	ticket := w.ticket(s.session)
	switch s.op {
	case proclaim:
		if h.follower && w.stateOf(s) == holding {
			return "" // both packages would move the leader's key to this session's lease
		}
		return w.describe(h.election.Proclaim(w.ctx, s.value()))
	case leader:
		resp, err := h.election.Leader(w.ctx)
		if err != nil {
			return w.describe(err)
		}
		return w.list(resp.Kvs)
	case rev:
		switch h.election.Rev() {
		case 0:
			return "zero"
		case -1:
			return "none"
		case ticket:
			return "current"
		}
		return "stale"
	}
	if h.call == nil && len(w.queue) > 0 {
		head := w.queue[0]
		h.election = w.sessions[s.session].ResumeElection(w.name+"/", string(head.Key), head.CreateRevision)
		h.acquired(head.CreateRevision)
		h.follower = head.CreateRevision != ticket
	}
	return ""
}

func (w *world) doSession(s step) string {
	session := w.sessions[s.session]
	var err error
	switch s.op {
	case deleteKey:
		_, err = w.client.Delete(w.ctx, w.key(s.session))
	case revoke:
		_, err = w.client.Revoke(w.ctx, session.Lease())
	case closeSession:
		err = session.Close()
	case adopt:
		session.Orphan()
		session, err = w.lib.Open(w.client, library.SessionOptions{Lease: session.Lease()})
		if err == nil {
			w.sessions[s.session] = session
		}
	case reopen:
		if w.leaseGone(s.session) {
			session.Orphan() // or it might renew the next lease with its ID
			w.open(s.session)
		}
	case expire:
		session.Orphan()
		time.Sleep((usualTTL + 1) * time.Second)
		return w.ended()
	}
	return w.describe(err)
}

// ended says which sessions have ended.
func (w *world) ended() string {
	var ended []bool
	for _, s := range w.sessions {
		ended = append(ended, s.Ctx().Err() != nil)
	}
	return fmt.Sprint("ended: ", ended)
}

// transact runs a random transaction on three keys, whose first attempt may meet a write of another
// client. It returns the error, the keys afterwards, and what each attempt has done.
func (w *world) transact(seed uint64) string {
	prefix := w.name + "-data/"
	var log []string
	_, err := w.lib.Transact(w.client, func(stm library.STM) error {
		first := log == nil
		log = append(log, "attempt")
		random := rand.New(rand.NewPCG(seed, 0))
		written, read := map[string]bool{}, false
		for i := range 6 {
			key := fmt.Sprint(prefix, random.IntN(3))
			switch n := random.IntN(20); {
			case n < 7:
				log = append(log, stm.Get(key))
				read = read || !written[key]
			case n < 9:
				if written[key] && !read {
					log = append(log, revOfWritten)
				}
				read = true
				log = append(log, fmt.Sprint(stm.Rev(key) > 0))
			case n < 14:
				stm.Put(key, fmt.Sprint(i))
				log, written[key] = append(log, wrote), true
			case n < 16:
				stm.Del(key)
				log, written[key] = append(log, wrote), true
			case n < 17:
				return errors.New("aborted")
			case first:
				if _, err := w.client.Put(w.ctx, key, "other"); err != nil {
					return err
				}
			}
		}
		return nil
	}, library.TxnOptions{Level: int(isolation(seed))})
	resp, getErr := w.client.Get(w.ctx, prefix, clientv3.WithPrefix())
	require.NoError(w.t, getErr)
	return fmt.Sprintf("%s; %s; %s", w.describe(err), w.list(resp.Kvs), strings.Join(log, ","))
}

// Marks in the result of a transaction.
const (
	wrote        = "wrote"
	revOfWritten = "first read is Rev of a written key"
)

func isolation(seed uint64) concurrency.Isolation { return concurrency.Isolation(seed % 4) }

// outcome is what a step has led to, in terms that are the same in both worlds.
type outcome struct {
	result   string
	calls    [maxSessions][handlesPerSession]string // of acquisitions: blocked, a result, or "" for none
	queue    string
	observed string
}

const blocked = "blocked"

func (o outcome) String() string {
	return fmt.Sprintf("result %q, acquisitions %q, queue %q, observed %q", o.result, o.calls, o.queue, o.observed)
}

// observe collects the outcome of a step after all messages have arrived.
func (w *world) observe(result string) outcome {
	w.queue = etcdtest.Keys(w.t, w.client, w.name+"/")
	o := outcome{result: result, queue: w.list(w.queue)}
	for len(w.leaders) > 0 {
		o.observed += <-w.leaders
	}
	for i, handles := range w.handles {
		for j, h := range handles {
			switch {
			case h.call == nil:
			case h.call.Running():
				o.calls[i][j] = blocked
			default:
				o.calls[i][j] = w.describe(h.call.Err())
				if h.call.Err() == nil && w.ticket(i) != 0 { // upstream's Campaign also succeeds without a key
					h.acquired(w.ticket(i))
					if h.observer != nil && !h.observer.sawVictory() {
						o.calls[i][j] = "nil, unnoticed by its observer"
					}
				}
				h.cancel()
				h.call, h.observer = nil, nil
			}
		}
	}
	return o
}

// key returns the key of a session in the queue.
func (w *world) key(session int) string {
	return fmt.Sprintf("%s/%x", w.name, w.sessions[session].Lease())
}

// ticket returns the create revision of a session's key, or 0 if it has none.
func (w *world) ticket(session int) int64 {
	for _, kv := range w.queue {
		if string(kv.Key) == w.key(session) {
			return kv.CreateRevision
		}
	}
	return 0
}

func (w *world) leaseGone(session int) bool {
	resp, err := w.client.TimeToLive(w.ctx, w.sessions[session].Lease())
	require.NoError(w.t, err)
	return resp.TTL < 0
}

// label returns a key without the parts that differ between the worlds.
func (w *world) label(key string) string {
	for i := range w.sessions {
		if key == w.key(i) {
			return sessionLabel(i)
		}
	}
	if strings.HasPrefix(key, w.name+"/") {
		return "a former session"
	}
	return strings.TrimPrefix(key, w.name)
}

func sessionLabel(session int) string { return fmt.Sprint("s", session) }

func (w *world) list(kvs []*mvccpb.KeyValue) string {
	var all []string
	for _, kv := range kvs {
		all = append(all, fmt.Sprintf("%s=%s#%d", w.label(string(kv.Key)), abbreviate(kv.Value), kv.Version))
	}
	return strings.Join(all, " ")
}

// abbreviate returns a value in a form that is short and never empty.
func abbreviate(value []byte) string { return fmt.Sprintf("%.10q(%d)", value, len(value)) }

// describe names an error. Programs compare errors with ==, so a wrapped error gets another name.
func (w *world) describe(err error) string {
	switch err {
	case nil:
		return "nil"
	case w.lib.ErrLocked:
		return "ErrLocked"
	case w.lib.ErrSessionExpired:
		return "ErrSessionExpired"
	case w.lib.ErrLockReleased:
		return "ErrLockReleased"
	case w.lib.ErrElectionNotLeader:
		return "ErrElectionNotLeader"
	case w.lib.ErrElectionNoLeader:
		return "ErrElectionNoLeader"
	case context.Canceled:
		return "Canceled"
	case rpctypes.ErrLeaseNotFound:
		return "ErrLeaseNotFound"
	case rpctypes.ErrEmptyKey:
		return "ErrEmptyKey"
	}
	return err.Error()
}
