package rawclient

import "google.golang.org/grpc"

// An OwnOption is a dial option of this module. It shows no request to the program, and reads none of the
// program's context values.
type OwnOption struct {
	grpc.DialOption
	// Disconnected is set by an option that stands in for the connection.
	Disconnected func() bool
	// SharesLogins is set by an option that lets streams share a login.
	SharesLogins bool
}

// Own marks the options as [OwnOption].
func Own(opts ...grpc.DialOption) []grpc.DialOption {
	return encodeAll(opts, func(o grpc.DialOption) grpc.DialOption { return OwnOption{DialOption: o} })
}

// Unseen reports whether a transaction would be sent right away, and no code of the program would see it. That is
// so if client.KV is not wrapped, and uses a connection that the client has dialed without an option of the program.
func (c *Client) Unseen() bool { return c.disconnected != nil && !c.KVReplaced() && !c.disconnected() }

// checkOptions sets c.disconnected, unless the program may see the requests.
func (c *Client) checkOptions() {
	conn := c.client.ActiveConnection()
	config, known := configOf(c.client)
	if c.direct == nil || conn == nil || !known || kvConn.of(plainKVClient.of(c.direct.remote)) != conn {
		return
	}
	disconnected := c.Disconnected
	for _, o := range config.DialOptions {
		own, ok := o.(OwnOption)
		if !ok {
			return
		}
		if own.Disconnected != nil {
			disconnected = own.Disconnected
		}
	}
	c.disconnected = disconnected
}
