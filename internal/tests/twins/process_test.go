package twins

import (
	"context"
	"strconv"
	"sync"
	"time"
	"weak"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	callTimeout = 5 * time.Second
	// grace is by how much a call may overrun its timeout without counting as late.
	grace = 3 * time.Second
)

// A process is one replica of a program, with a client of its own.
type process struct {
	*run
	program program
	id      int
	client  *clientv3.Client
	tally   *tally
}

// A call is one request that a process serves.
type call struct {
	*process
	ctx       context.Context
	number    int           // among the calls of its process
	leaseWait time.Duration // how long NewSession has taken with a given lease
}

// A payload stands for the request that a server's context refers to. It is too large to share an allocation.
type (
	payload    [64]byte
	payloadKey struct{}
)

// A tally is what the processes of one program have recorded.
type tally struct {
	meter meter

	mu         sync.Mutex // guards the fields below
	figures    figures
	running    int                     // calls
	payloads   []weak.Pointer[payload] // of the calls that have ended
	proclaimed []string
	observed   map[string]bool
}

func (t *tally) update(f func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f()
}

func (p program) lockPrefix() string { return "locks/" + p.name + "/" }

func (p *process) lockName(n int) string { return p.program.lockPrefix() + strconv.Itoa(n) }

// serveUntil starts the program, and gives it calls until the virtual time end.
func (p *process) serveUntil(end time.Time) {
	h := p.program.start(p)
	time.Sleep(time.Second + time.Duration(p.id)*ms) // so that the scheduler doesn't decide which process comes first
	ticker := time.NewTicker(p.program.interval)
	defer ticker.Stop()

	for number := 0; time.Now().Before(end); number++ {
		if p.program.parallel {
			p.tasks.Go(func() { p.serve(h, number) })
		} else {
			p.serve(h, number)
		}
		if (number+1)%(p.program.repeats+1) == 0 {
			<-ticker.C
		}
	}
}

// serve makes one call, and records how it has ended.
func (p *process) serve(h handler, number int) {
	began, request := time.Now(), new(payload)
	ctx, cancel := p.condition.callContext(context.WithValue(p.life, payloadKey{}, request), p.kind, number+p.id)
	defer cancel()

	p.tally.update(func() { p.tally.running++ })
	c := &call{process: p, ctx: ctx, number: number}
	panicked, err := c.try(h)

	p.tally.update(func() {
		p.tally.running--
		p.tally.payloads = append(p.tally.payloads, weak.Make(request))
		f := &p.tally.figures
		switch {
		case panicked:
			f.panics++
		case err == nil:
			f.ok++
		default:
			f.failed++
			if ctx.Err() != nil {
				f.abandoned++
			}
		}
		f.leaseWait = max(f.leaseWait, c.leaseWait)
		if time.Since(began)-c.leaseWait > callTimeout+grace {
			f.late++
		}
	})
}

// try recovers from a panic of h, as an HTTP server does.
func (c *call) try(h handler) (panicked bool, err error) {
	defer func() { panicked = recover() != nil }()
	return false, h(c)
}
