package setups

import (
	"context"
	"net"
	"reflect"
	"syscall"
	"time"

	"google.golang.org/grpc"

	"example.com/etcd/concurrency/internal/tests/robustness/memnet"
)

// A wire has connections in memory, so that virtual time passes while gRPC waits for them.
// The clients of package virtual won't do here: they have no connection, on which most of a Config acts.
type wire struct{ network *memnet.Network }

// listenAddress is where the server is on its wire.
const listenAddress = "127.0.0.1:2379"

func newWire(roundTrip time.Duration) wire { return wire{memnet.NewSteady(roundTrip)} }

func (w wire) listen() (net.Listener, error) { return w.network.Listen(listenAddress) }

// dial connects to the listener, whatever the address is, except for deadEndpoint.
func (w wire) dial(ctx context.Context, address string) (net.Conn, error) {
	if address == deadEndpoint {
		return nil, syscall.ECONNREFUSED
	}
	return w.network.Dial(ctx, listenAddress)
}

// plugIn makes a connection that is still idle use the wire, for constructors that take no dial options.
// It panics if gRPC has renamed the field.
func (w wire) plugIn(conn *grpc.ClientConn) {
	f := reflect.ValueOf(conn).Elem().FieldByName("dopts").FieldByName("copts").FieldByName("Dialer")
	reflect.NewAt(f.Type(), f.Addr().UnsafePointer()).Elem().Set(reflect.ValueOf(w.dial))
}
