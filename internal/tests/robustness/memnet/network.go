// Package memnet is TCP on one host, in memory. It waits only for timers and channels, so it works in virtual time.
//
// It has a latency, but no faults and no limit on what is in flight.
package memnet

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"
)

// MaxLatency is the longest that data needs to arrive on a network from [New]. It needs at least half of that.
const MaxLatency = time.Millisecond

// firstPort is where the ports begin that the network chooses.
const firstPort = 32768

// A Network connects those who dial with those who listen. It ignores the host of an address.
type Network struct {
	handshake time.Duration // how long Dial takes

	mu        sync.Mutex // guards the fields below, and is held while latency runs
	latency   func(data []byte) time.Duration
	listeners map[int]*listener // by port
	nextPort  int
}

// New returns a network that draws its latencies from the seed, and calls observe with all that is written.
func New(seed uint64, observe func(data []byte)) *Network {
	rnd := rand.New(rand.NewPCG(seed, 0))
	return newNetwork(2*MaxLatency, func(data []byte) time.Duration {
		observe(data)
		return MaxLatency - time.Duration(rnd.Int64N(int64(MaxLatency/2)))
	})
}

// NewSteady returns a network on which all data needs half of the round trip to arrive. Connecting takes no time.
func NewSteady(roundTrip time.Duration) *Network {
	return newNetwork(0, func([]byte) time.Duration { return roundTrip / 2 })
}

func newNetwork(handshake time.Duration, latency func(data []byte) time.Duration) *Network {
	return &Network{handshake: handshake, latency: latency, listeners: map[int]*listener{}, nextPort: firstPort}
}

// Listen is like [net.Listen].
func (n *Network) Listen(address string) (net.Listener, error) {
	at, err := parse(address)
	if err != nil {
		return nil, opError("listen", err)
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	if at.Port == 0 {
		at.Port = n.nextPort
		n.nextPort++
	}
	if n.listeners[at.Port] != nil {
		return nil, opError("listen", syscall.EADDRINUSE)
	}
	l := &listener{network: n, at: at, backlog: make(chan net.Conn, maxBacklog)}
	n.listeners[at.Port] = l
	return l, nil
}

// Dial is like [net.Dialer.DialContext]. On a network from [New], it takes a round trip.
func (n *Network) Dial(ctx context.Context, address string) (net.Conn, error) {
	to, err := parse(address)
	if err != nil {
		return nil, opError("dial", err)
	}
	time.Sleep(n.handshake)
	if err := ctx.Err(); err != nil {
		return nil, opError("dial", err)
	}

	from := &net.TCPAddr{IP: to.IP} // without a port, because members that are cut off would use them all up
	up, down := newPipe(), newPipe()
	n.mu.Lock()
	defer n.mu.Unlock()
	l := n.listeners[to.Port]
	if l == nil || len(l.backlog) == maxBacklog {
		return nil, opError("dial", syscall.ECONNREFUSED)
	}
	l.backlog <- &conn{network: n, local: to, remote: from, in: up, out: down}
	return &conn{network: n, local: from, remote: to, in: down, out: up}, nil
}

// carry returns when data that is written now is going to arrive.
func (n *Network) carry(data []byte) time.Time {
	n.mu.Lock()
	defer n.mu.Unlock()
	return time.Now().Add(n.latency(data))
}

func parse(address string) (*net.TCPAddr, error) {
	parsed, err := netip.ParseAddrPort(address)
	return net.TCPAddrFromAddrPort(parsed), err
}

func opError(op string, err error) error { return &net.OpError{Op: op, Net: "tcp", Err: err} }

// maxBacklog is how many connections may wait to be accepted.
const maxBacklog = 1024

type listener struct {
	network *Network
	at      *net.TCPAddr
	backlog chan net.Conn // closed with the listener
	closing sync.Once
}

func (l *listener) Addr() net.Addr { return l.at }

func (l *listener) Accept() (net.Conn, error) {
	c, open := <-l.backlog
	if !open {
		return nil, opError("accept", net.ErrClosed)
	}
	return c, nil
}

func (l *listener) Close() error {
	l.closing.Do(func() {
		l.network.mu.Lock()
		delete(l.network.listeners, l.at.Port)
		l.network.mu.Unlock()

		close(l.backlog)
		for c := range l.backlog {
			c.Close()
		}
	})
	return nil
}
