package retry

import (
	"context"
	"sync/atomic"
	"time"

	"example.com/etcd/concurrency/internal/contexts"
)

// maxOwnPause is the longest pause that doesn't pass the [gate]. It covers the first three of [Backoff], whose retries get a
// call past a member that refuses it.
const maxOwnPause = 4 * firstBackoff

// A gate keeps a client's load during an outage from growing with its calls. While nothing succeeds, the calls that keep failing
// pass it one at a time, so that together they poll as often as one would. Any success opens it for all that are pausing.
//
// Some calls may fail for a reason of their own, as when a gateway throttles their tenant. If the client sends nothing else, a call
// that would succeed waits behind them until the next renewal.
type gate struct {
	// lastPassed has one element, the time at which a call last passed. The call that is next takes it out, and the others
	// wait for it in the order of their arrival.
	lastPassed chan time.Time
	opening    atomic.Pointer[opening] // nil if no call has paused since the last success
}

// An opening is the next success.
type opening struct {
	ctx    context.Context // is canceled by the success
	cancel context.CancelFunc
}

func (g *gate) init() {
	g.lastPassed = make(chan time.Time, 1)
	g.lastPassed <- time.Time{}
}

// Pause waits for d before a failed request is sent again, and then at the client's [gate]. It returns early if ctx ends or
// the client is closed. A loop that many calls can be in must not pause in any other way, unless it says why.
//
// It reports whether a success has opened the gate meanwhile, which is always false for a pause that doesn't pass the gate.
func (c *Client) Pause(ctx context.Context, d time.Duration) (opened bool) {
	ctx, stop := contexts.Join(ctx, c.Ctx())
	defer stop()
	if d <= maxOwnPause {
		Sleep(ctx, d)
		return false
	}

	opening := c.gate.nextOpening()
	Sleep(ctx, d)

	ctx, stop = contexts.Join(ctx, opening)
	defer stop()
	c.gate.pass(ctx, min(d, MaxPause))
	return opening.Err() != nil
}

// pauseAtMost is [Client.Pause] for a loop that has to go on after the limit.
func (c *Client) pauseAtMost(ctx context.Context, d, limit time.Duration) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	timer := time.AfterFunc(limit, cancel)
	defer timer.Stop()
	c.Pause(ctx, d)
}

// NoteResult opens the [gate] if a request, a renewal or a watch has succeeded. A permanent error of etcd counts as a success,
// because it too shows that etcd works. A gateway's refusal doesn't.
func (c *Client) NoteResult(err error) {
	if c.gate.opening.Load() == nil { // most calls only read
		return
	}
	if err == nil || Answered(err) && !Transient(err) {
		c.gate.open()
	}
}

// pass waits until the calls ahead have passed, and the last of them the given time ago, or until ctx ends. A call that is alone
// has spent that time in its own pause, so the gate never delays it.
func (g *gate) pass(ctx context.Context, gap time.Duration) {
	select {
	case last := <-g.lastPassed:
		Sleep(ctx, time.Until(last.Add(gap)))
		if ctx.Err() == nil { // a call that gives up here must not put off the next poll
			last = time.Now()
		}
		g.lastPassed <- last
	case <-ctx.Done():
	}
}

// nextOpening returns a context that is canceled by the next success.
func (g *gate) nextOpening() context.Context {
	for {
		if o := g.opening.Load(); o != nil {
			return o.ctx
		}
		ctx, cancel := context.WithCancel(context.Background())
		g.opening.CompareAndSwap(nil, &opening{ctx, cancel})
	}
}

func (g *gate) open() {
	if o := g.opening.Swap(nil); o != nil {
		o.cancel()
	}
}
