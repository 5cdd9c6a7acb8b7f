package rawclient

import (
	"context"
	"math/rand/v2"
	"reflect"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"
)

// redialState paces the attempts to reconnect.
type redialState struct {
	mu      sync.Mutex // guards the fields below
	planned bool       // a timer will make the next attempt
	began   time.Time  // the first attempt since there was a connection
	needed  time.Time  // the last call of Redial
	asked   time.Time  // the last request for the reason
	reason  error      // why there is no connection; nil if that is not known
}

const (
	// The pause between two attempts is a twentieth of the outage so far, within these bounds.
	minRedialPause = 250 * time.Millisecond
	maxRedialPause = 2 * time.Second
	// maxRedial is how long the attempts continue after the last call of Redial.
	maxRedial = time.Minute
	// reasonPause is the time between two requests for the reason. etcd's client logs a warning for each.
	reasonPause = 5 * time.Second
)

// Redial dials the members that have no connection, and continues until at least one is connected.
// Call it when a request has failed or got no response. By itself gRPC waits up to two minutes
// between attempts, so a server may have been back for longer than a lease lives.
func (c *Client) Redial() {
	r := &c.redial
	r.mu.Lock()
	defer r.mu.Unlock()
	r.needed = time.Now()
	if !r.planned && c.conn != nil {
		r.began = r.needed
		c.dial()
	}
}

// Connect calls Redial if the client has no connection, even if it has not tried yet. Call it before a
// request that would wait for one.
func (c *Client) Connect() {
	if c.conn != nil && c.conn.GetState() != connectivity.Ready {
		c.Redial()
	}
}

// Disconnected reports whether the client has no connection, although it has tried to get one.
func (c *Client) Disconnected() bool {
	return c.conn != nil && disconnected(c.conn.GetState())
}

func disconnected(state connectivity.State) bool {
	return state == connectivity.Connecting || state == connectivity.TransientFailure
}

// dial makes one attempt and plans the next. The caller holds c.redial.mu.
func (c *Client) dial() {
	r := &c.redial
	resetBackoff(c.conn)
	r.planned = true
	pause := min(max(time.Since(r.began)/20, minRedialPause), maxRedialPause)
	time.AfterFunc(pause-rand.N(pause/10), func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.planned = false
		if c.Closed() || !c.Disconnected() || time.Since(r.needed) >= maxRedial {
			r.asked, r.reason = time.Time{}, nil
			return
		}
		if c.conn.GetState() == connectivity.TransientFailure && time.Since(r.asked) >= reasonPause {
			r.asked = time.Now()
			go c.askForReason()
		}
		c.dial()
	})
}

// askForReason finds out why the last attempt to connect has failed. gRPC tells that only to a request
// that does not wait for a connection. Such a request fails without being sent.
func (c *Client) askForReason() {
	ctx, cancel := context.WithTimeout(c.Ctx(), minRedialPause)
	defer cancel()
	_, err := pb.NewMaintenanceClient(c.conn).Status(ctx, &pb.StatusRequest{}, grpc.WaitForReady(false))
	r := &c.redial
	r.mu.Lock()
	defer r.mu.Unlock()
	if status.Code(err) == codes.Unavailable && r.planned {
		r.reason = err
	}
}

// ConnectionError returns why the client can't connect. It returns nil if there is a connection, and
// until a moment after [Client.Redial].
func (c *Client) ConnectionError() error {
	if !c.Disconnected() {
		return nil
	}
	c.redial.mu.Lock()
	defer c.redial.mu.Unlock()
	return c.redial.reason
}

// AwaitConnection returns when the client is no longer [Client.Disconnected], or ctx is done.
func (c *Client) AwaitConnection(ctx context.Context) {
	if c.conn == nil {
		return
	}
	for state := c.conn.GetState(); disconnected(state) && c.conn.WaitForStateChange(ctx, state); {
		state = c.conn.GetState()
	}
}

// resetBackoff is conn.ResetConnectBackoff without its data race. That method iterates over the map of subchannels
// after it has released the mutex, which crashes the program if SetEndpoints changes the map meanwhile. So it is called
// on an empty ClientConn that has a copy of the map, until gRPC has a fix like https://github.com/grpc/grpc-go/pull/9155.
func resetBackoff(conn *grpc.ClientConn) {
	if !canResetBackoff() {
		return
	}
	standIn := new(grpc.ClientConn)
	subchannels, copied := connSubchannels.valueIn(reflect.ValueOf(conn)), connSubchannels.valueIn(reflect.ValueOf(standIn))
	copied.Set(reflect.MakeMap(subchannels.Type()))
	mu := connMutex.addressIn(conn)
	mu.RLock()
	for key, value := range subchannels.Seq2() {
		copied.SetMapIndex(key, value)
	}
	mu.RUnlock()
	standIn.ResetConnectBackoff()
}

// resetBackoffFits reports whether grpc.ClientConn has the fields that resetBackoff uses, and whether
// ResetConnectBackoff works without the others.
func resetBackoffFits() (ok bool) {
	defer func() { ok = recover() == nil && ok }()
	conn := new(grpc.ClientConn)
	conn.ResetConnectBackoff()
	return connMutex.addressIn(conn) != nil && subchannelType() != nil
}

// subchannelType returns the private type of gRPC's subchannels, or nil if a connection has no set of them.
func subchannelType() reflect.Type {
	set := connSubchannels.typeIn(reflect.TypeFor[*grpc.ClientConn]())
	if set == nil || set.String() != "map[*grpc.addrConn]struct {}" {
		return nil
	}
	return set.Key()
}
