package setups

import (
	"bytes"
	"context"
	"net"
	"reflect"
	"syscall"
	"time"

	"google.golang.org/grpc"
)

// A wire is a listener whose connections are in memory, so that virtual time passes while gRPC waits for them.
// The clients of package virtual won't do here: they have no connection, on which most of a Config acts.
type wire struct {
	roundTrip time.Duration
	dialed    chan net.Conn
	closed    chan struct{}
}

func newWire(roundTrip time.Duration) *wire {
	return &wire{roundTrip: roundTrip, dialed: make(chan net.Conn), closed: make(chan struct{})}
}

func (w *wire) Accept() (net.Conn, error) {
	select {
	case conn := <-w.dialed:
		return conn, nil
	case <-w.closed:
		return nil, net.ErrClosed
	}
}

func (w *wire) Close() error {
	close(w.closed)
	return nil
}

func (w *wire) Addr() net.Addr { return &net.UnixAddr{Net: "memory", Name: endpoint} }

// dial connects to the listener, whatever the address is, except for deadEndpoint.
func (w *wire) dial(_ context.Context, address string) (net.Conn, error) {
	if address == deadEndpoint {
		return nil, syscall.ECONNREFUSED
	}
	client, near := net.Pipe()
	far, server := net.Pipe()
	select {
	case w.dialed <- server:
	case <-w.closed:
		return nil, syscall.ECONNREFUSED
	}
	go w.carry(near, far)
	go w.carry(far, near)
	return client, nil
}

// carry delivers what it reads half a round trip later. When from is closed, it closes to.
func (w *wire) carry(from, to net.Conn) {
	type packet struct {
		due  time.Time
		data []byte
	}
	packets := make(chan packet, 256)
	go func() {
		defer close(packets)
		buf := make([]byte, 4<<10)
		for {
			n, err := from.Read(buf)
			if err != nil {
				return
			}
			packets <- packet{time.Now().Add(w.roundTrip / 2), bytes.Clone(buf[:n])}
		}
	}()
	defer to.Close()
	for p := range packets {
		time.Sleep(time.Until(p.due))
		to.Write(p.data) // if that fails, the other direction closes from
	}
}

// plugIn makes a connection that is still idle use the wire, for constructors that take no dial options.
// It panics if gRPC has renamed the field.
func (w *wire) plugIn(conn *grpc.ClientConn) {
	f := reflect.ValueOf(conn).Elem().FieldByName("dopts").FieldByName("copts").FieldByName("Dialer")
	reflect.NewAt(f.Type(), f.Addr().UnsafePointer()).Elem().Set(reflect.ValueOf(w.dial))
}
