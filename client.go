package concurrency

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"
	"weak"

	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/keepalive"
	"example.com/etcd/concurrency/internal/retry"
	"example.com/etcd/concurrency/internal/txn"
	"example.com/etcd/concurrency/internal/watch"
	"example.com/etcd/concurrency/internal/weakmap"
)

// clientState is shared by the sessions and transactions of one client. It lives for as long as one
// of them refers to it.
type clientState struct {
	renewals   *keepalive.Renewals
	conn       *retry.Client
	closed     atomic.Bool // a session has seen the client closed
	contention txn.Contention
	watches    *watch.Watches

	mu    sync.Mutex // guards the fields below; never held across a call
	slots weakmap.Map[v3.LeaseID, slots]
	idle  *time.Timer // see keepStreams
}

// registry contains the state of each client. Its keys and values are weak, so it keeps neither
// alive. Weak pointers to the same client are equal.
var registry struct {
	mu sync.Mutex // guards of; never held across a call
	of weakmap.Map[weak.Pointer[v3.Client], clientState]
}

// stateOf returns the state of the client.
func stateOf(client *v3.Client) *clientState {
	registry.mu.Lock()
	defer registry.mu.Unlock()
	return registry.of.Get(weak.Make(client), func() *clientState {
		conn := retry.NewClient(client)
		return &clientState{
			renewals: keepalive.New(conn.Client),
			conn:     conn,
			watches:  watch.NewWatches(client, conn),
		}
	})
}

// slotsOf returns the slots of a lease, which are shared by all sessions on it, such as an orphaned
// session and the one that resumes its election. Otherwise one of them would delete keys of the
// other as its own leftovers.
func (s *clientState) slotsOf(id v3.LeaseID) *slots {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.slots.Get(id, func() *slots {
		return &slots{client: s, of: map[string]*slot{}, local: newLocalQueues()}
	})
}

// idleStreamTimeout is how long a client with a password keeps its streams after its last session.
const idleStreamTimeout = time.Minute

// keepStreams keeps the renewal streams open for the next session. etcd's client logs in for each new
// stream, which would otherwise cost a program with a session per lock a password check per lock.
func (s *clientState) keepStreams() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.idle != nil && s.idle.Stop() {
		s.idle.Reset(idleStreamTimeout)
		return
	}
	release := s.renewals.Retain()
	s.idle = time.AfterFunc(idleStreamTimeout, func() {
		release()
		runtime.KeepAlive(s) // the registry alone would let the next session start over
	})
}

// caller returns a Caller for requests that do not end with a lease.
func (s *clientState) caller(patience time.Duration, trace *tracing) *retry.Caller {
	return &retry.Caller{Client: s.conn, Patience: patience, OnRetry: trace.repeated}
}
