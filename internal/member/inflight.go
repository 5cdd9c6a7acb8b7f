package member

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// followTime is how long the streams and requests of a client take to log in elsewhere when their member has gone.
const followTime = time.Second

// inFlight breaks off the calls of one client.
type inFlight struct {
	requests, streams group
	term              atomic.Uint64 // the highest of etcd's leader in a response; zero before the first

	// burst has the logins that are sent within followTime after the member in use has gone. An election does not break them
	// off. When etcd's leader stops gracefully, all its clients log in elsewhere as it hands over, and a member checks the
	// password of a canceled login too. If an election does lose one, a session gets a spare, and a watch of the program
	// fails with etcd's timeout, as it does without the failover options.
	burst group
}

// observe has the requests sent again if a response of the member in use shows that there was an election. A
// member forwards writes to the leader that it knows. If that one has failed they are lost, and the member
// says so only after its timeout of 7 s.
//
// Older terms are ignored. etcd's gRPC proxy keeps them in its cache for as long as a key does not change.
func (f *inFlight) observe(header *pb.ResponseHeader) {
	term := header.GetRaftTerm()
	if old := f.term.Load(); term > old && f.term.CompareAndSwap(old, term) && old != 0 {
		f.requests.breakOff()
	}
}

// A group is the calls that are broken off together. The zero value is ready for use.
type group struct {
	mu     sync.Mutex // guards the fields below
	ctx    context.Context
	cancel context.CancelFunc
}

// join returns a context that ends with the next breakOff.
func (g *group) join() context.Context {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ctx == nil {
		g.ctx, g.cancel = context.WithCancel(context.Background())
	}
	return g.ctx
}

func (g *group) breakOff() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ctx != nil {
		g.cancel()
		g.ctx = nil
	}
}
