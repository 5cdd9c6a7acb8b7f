package memnet

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// conn is one end of a connection.
type conn struct {
	network       *Network
	local, remote *net.TCPAddr
	in, out       *pipe
}

func (c *conn) Read(b []byte) (int, error) { return c.in.read(b) }

// Write never blocks, and only Read tells that the other end was closed. If a write failed first, gRPC would retry without a
// pause until its reader had noticed too, and virtual time would never get there.
func (c *conn) Write(b []byte) (int, error) {
	if c.in.isClosed() {
		return 0, opError("write", net.ErrClosed)
	}
	if len(b) > 0 {
		c.out.push(segment{bytes.Clone(b), c.network.carry(b)})
	}
	return len(b), nil
}

func (c *conn) Close() error {
	c.in.close()
	c.out.push(segment{nil, c.network.carry(nil)})
	return nil
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.setDeadline(t)
	return nil
}

func (c *conn) SetWriteDeadline(time.Time) error { return nil }
func (c *conn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *conn) LocalAddr() net.Addr              { return c.local }
func (c *conn) RemoteAddr() net.Addr             { return c.remote }

// A segment is what one call has written.
type segment struct {
	data []byte // nil: the writer has closed its end
	due  time.Time
}

// A pipe is one direction of a connection. It has one reader at a time.
type pipe struct {
	wake *time.Timer // fires when the reader has a result; see [pipe.schedule]

	mu       sync.Mutex // guards the fields below
	segments []segment
	deadline time.Time
	closed   bool // by the reader
}

func newPipe() *pipe {
	p := &pipe{wake: time.NewTimer(time.Hour)}
	p.wake.Stop()
	return p
}

func (p *pipe) read(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for {
		switch {
		case p.closed:
			return 0, opError("read", net.ErrClosed)
		case reached(p.deadline):
			return 0, opError("read", os.ErrDeadlineExceeded)
		case reached(p.nextArrival()):
			return p.take(b)
		}

		p.schedule()
		p.mu.Unlock()
		<-p.wake.C
		p.mu.Lock()
	}
}

// reached reports whether a time has come. The zero time never does.
func reached(t time.Time) bool { return !t.IsZero() && time.Until(t) <= 0 }

// nextArrival returns when the oldest segment is due, or the zero time. The caller holds p.mu.
func (p *pipe) nextArrival() time.Time {
	if len(p.segments) == 0 {
		return time.Time{}
	}
	return p.segments[0].due
}

// take reads from the oldest segment. The caller holds p.mu.
func (p *pipe) take(b []byte) (int, error) {
	s := &p.segments[0]
	if s.data == nil {
		return 0, io.EOF
	}

	n := copy(b, s.data)
	s.data = s.data[n:]
	if len(s.data) == 0 {
		p.segments = p.segments[1:]
	}
	return n, nil
}

// schedule sets the timer after a change. The caller holds p.mu.
func (p *pipe) schedule() {
	arrival := p.nextArrival()
	arrivesInTime := p.deadline.IsZero() || arrival.Before(p.deadline)
	switch {
	case p.closed:
		p.wakeAt(time.Now())
	case !arrival.IsZero() && arrivesInTime:
		p.wakeAt(arrival)
	case !p.deadline.IsZero():
		p.wakeAt(p.deadline)
	}
}

func (p *pipe) wakeAt(t time.Time) { p.wake.Reset(time.Until(t)) }

func (p *pipe) push(s segment) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.segments = append(p.segments, s)
	p.schedule()
}

func (p *pipe) setDeadline(t time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.deadline = t
	p.schedule()
}

func (p *pipe) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	p.schedule()
}

func (p *pipe) isClosed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.closed
}
