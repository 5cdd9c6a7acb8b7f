// Package batch sends the operations of concurrent callers to etcd in one transaction.
//
// A batch is a flat list of operations without conditions. Nested transactions could have
// conditions, but older servers check neither permissions nor the quota inside them.
package batch

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"
)

// Result is what became of some operations.
type Result struct {
	Header    *pb.ResponseHeader
	Responses []*pb.ResponseOp // one for each operation
	Err       error
	// Uncertain reports that a request whose response is not in the Result may have applied the
	// operations, or may still do so.
	Uncertain bool
}

// Send applies operations in one transaction. It retries until a server responds or ctx is done.
type Send func(ctx context.Context, ops []v3.Op) Result

const (
	// maxAlone is how many calls may be in progress before further ones share requests. Below that,
	// waking another goroutine costs more than a small batch saves.
	maxAlone = 8
	// maxUndelayed is how many calls may be in progress before a batch waits for more of them.
	maxUndelayed = 32
	// minInFlight is how many requests keep a server busy. With fewer, a batch does not wait.
	minInFlight = 2
	// maxDelay bounds how long a call waits for others, even behind an unresponsive member.
	maxDelay = 5 * time.Millisecond
	// defaultMaxOps is the default of etcd's --max-txn-ops.
	defaultMaxOps = 128
)

// Batcher combines calls while the server is busy with earlier ones.
type Batcher struct {
	send  Send
	calls atomic.Int64 // in progress

	mu       sync.Mutex // guards the fields below and the batches; never held across a request
	open     *batch     // takes further calls, or is nil
	inFlight int        // requests
	maxOps   int
	latency  latency
}

// New returns a Batcher. It runs goroutines only while calls are in progress.
func New(send Send) *Batcher { return &Batcher{send: send, maxOps: defaultMaxOps} }

// batch is the calls that share a request.
type batch struct {
	calls   []*call
	ops     int
	waiting int                // callers
	cancel  context.CancelFunc // of the request
	sealed  chan struct{}      // closed when the batch takes no more calls
	done    chan struct{}      // closed when the calls have their results
}

type call struct {
	prefix string
	ops    []v3.Op
	result Result
}

// Do applies operations that are idempotent and touch only keys with the prefix. All puts of a
// request get the same revision, so calls whose prefixes overlap never share one. Neither does a
// call with outgoing gRPC metadata, which may carry credentials. If ctx is done first, Do returns
// at once, and the other calls are not affected.
func (b *Batcher) Do(ctx context.Context, prefix string, ops []v3.Op) Result {
	if err := ctx.Err(); err != nil {
		return Result{Err: err}
	}
	if _, ok := metadata.FromOutgoingContext(ctx); ok {
		return b.send(ctx, ops)
	}
	b.calls.Add(1)
	defer b.calls.Add(-1)
	c := &call{prefix: prefix, ops: ops}
	shared := b.add(c)
	if shared == nil {
		return b.request(ctx, ops)
	}
	select {
	case <-shared.done:
	case <-ctx.Done():
		return Result{Err: ctx.Err(), Uncertain: b.abandon(shared, c)}
	}
	if c.result.Err == nil || len(shared.calls) == 1 {
		return c.result
	}
	// One operation fails the whole transaction, and it may have been another call's.
	alone := b.send(ctx, ops)
	alone.Uncertain = alone.Uncertain || c.result.Uncertain
	return alone
}

// IfQuiet calls send, which sends a request that can't be shared, unless so many calls are in
// progress that sharing pays. It counts as one of them.
func (b *Batcher) IfQuiet(send func()) {
	defer b.calls.Add(-1)
	if b.calls.Add(1) <= maxAlone {
		send()
	}
}

// add adds the call to a batch. If it returns nil, the caller has to send a request of its own.
func (b *Batcher) add(c *call) *batch {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.open == nil && b.calls.Load() <= maxAlone || b.open != nil && slices.ContainsFunc(b.open.calls, c.overlaps) {
		b.inFlight++
		return nil
	}
	if b.open != nil && b.open.ops+len(c.ops) > b.maxOps {
		b.seal(b.open)
	}
	if b.open == nil {
		ctx, cancel := context.WithCancel(context.Background())
		b.open = &batch{cancel: cancel, sealed: make(chan struct{}), done: make(chan struct{})}
		go b.run(ctx, b.open, b.delay())
	}
	b.open.calls = append(b.open.calls, c)
	b.open.ops += len(c.ops)
	b.open.waiting++
	return b.open
}

// delay returns how long a new batch waits for more calls. The caller has mu.
func (b *Batcher) delay() time.Duration {
	if b.calls.Load() <= maxUndelayed || b.inFlight < minInFlight {
		return 0
	}
	return b.latency.delay()
}

func (c *call) overlaps(other *call) bool {
	return strings.HasPrefix(c.prefix, other.prefix) || strings.HasPrefix(other.prefix, c.prefix)
}

// abandon takes a caller from its batch, and reports whether its operations are sent all the same.
func (b *Batcher) abandon(shared *batch, c *call) (sent bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	shared.waiting--
	if shared == b.open {
		shared.calls = slices.DeleteFunc(shared.calls, func(other *call) bool { return other == c })
		shared.ops -= len(c.ops)
		return false
	}
	if shared.waiting == 0 {
		shared.cancel()
	}
	return true
}

// seal closes the batch to further calls, if it is still open. The caller has mu.
func (b *Batcher) seal(shared *batch) {
	if shared == nil || shared != b.open {
		return
	}
	b.open = nil
	close(shared.sealed)
	if len(shared.calls) > 0 {
		b.inFlight++
	}
}

// run sends the batch when it is sealed, or after the delay.
func (b *Batcher) run(ctx context.Context, shared *batch, delay time.Duration) {
	defer close(shared.done)
	defer shared.cancel()
	if delay > 0 {
		select {
		case <-shared.sealed:
		case <-time.After(delay):
		}
	} else {
		runtime.Gosched() // lets in the callers that are about to come
	}
	b.mu.Lock()
	b.seal(shared)
	b.mu.Unlock()
	if len(shared.calls) == 0 {
		return
	}
	ops := make([]v3.Op, 0, shared.ops)
	for _, c := range shared.calls {
		ops = append(ops, c.ops...)
	}
	all := b.request(ctx, ops)
	for _, c := range shared.calls {
		c.result = all
		if n := len(c.ops); all.Err == nil {
			c.result.Responses, all.Responses = all.Responses[:n], all.Responses[n:]
		}
	}
}

// request sends a request that was counted in inFlight.
func (b *Batcher) request(ctx context.Context, ops []v3.Op) (r Result) {
	began := time.Now()
	defer func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if r.Err == nil {
			b.latency.add(time.Since(began))
		} else if errors.Is(r.Err, rpctypes.ErrTooManyOps) {
			b.maxOps = min(b.maxOps, len(ops)*3/4)
		}
		b.inFlight--
		if b.inFlight < minInFlight {
			b.seal(b.open)
		}
	}()
	growStack(0)
	return b.send(ctx, ops)
}

// growStack gives a new goroutine the stack that a request needs, in one step. Otherwise the runtime
// copies it several times from deep inside gRPC, which costs about 3% of a request's time.
//
//go:noinline
func growStack(i int) byte {
	var frame [10 << 10]byte
	return frame[i]
}

// latency tells a busy server, which gains from larger batches, from a distant one, which does not.
type latency struct {
	recent time.Duration // moving average
	base   time.Duration // without load: the minimum, which creeps up in case the network has changed
}

func (l *latency) add(d time.Duration) {
	if l.base == 0 {
		l.base, l.recent = d, d
	}
	l.base = min(d, l.base+l.base/4096)
	l.recent += (d - l.recent) / 8
}

// delay returns how long a call may wait for others: a part of the time that requests spend in the
// server's queues anyway, and nothing if most of their time is the round trip.
func (l *latency) delay() time.Duration {
	if l.recent < l.base*3/2 {
		return 0
	}
	return min((l.recent-l.base)/2, maxDelay)
}
