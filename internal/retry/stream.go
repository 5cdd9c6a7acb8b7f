package retry

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"example.com/etcd/concurrency/internal/contexts"
)

// etcd's client logs in for each new stream. So a stream that is being opened is one of the client's [Logins]:
// requests can wait for its token, and its user must not replace it for being slow.

// errNoNewToken tells the requests that have waited for a stream that they have to log in themselves.
var errNoNewToken = errors.New("concurrency: a stream has left the client without a new auth token")

// OpenStream calls open, unless the servers have just refused the password. The stream lasts until ctx ends, which
// it has to do eventually. If it ends during a login, OpenStream returns and leaves open running. For keepToken, see
// [Client.WithLogins].
func (c *Client) OpenStream[S any](ctx context.Context, keepToken bool, open func(context.Context) (S, error)) (stream S, err error) {
	err = c.UnlessRefused(ctx, func() (err error) {
		if c.CanLogIn() {
			stream, err = c.openWithLogin(ctx, keepToken, open)
		} else {
			stream, err = open(ctx)
		}
		return err
	})
	return stream, err
}

// openWithLogin is OpenStream for a client with a password.
func (c *Client) openWithLogin[S any](ctx context.Context, keepToken bool, open func(context.Context) (S, error)) (none S, _ error) {
	// No member works on a login that waits for a connection, so until then it may be given up.
	c.AwaitConnection(ctx)
	if err := ctx.Err(); err != nil {
		return none, err
	}

	var stream S
	opened := make(chan error, 1)
	c.logins.add(ctx, Login{Ping: c.Ping, Send: func(ctx context.Context) (_ *pb.AuthenticateResponse, err error) {
		ctx, stop := contexts.Join(ctx, c.Ctx())
		context.AfterFunc(ctx, stop)

		before := c.Token()
		err = c.WithLogins(keepToken, func() (err error) {
			stream, err = open(ctx)
			return err
		})
		opened <- err
		if err == nil && c.Token() == before {
			// The token was kept, or the program has replaced the interceptor that logs in.
			return nil, errNoNewToken
		}
		return nil, err
	}})

	select {
	case err := <-opened:
		return stream, err
	case <-ctx.Done():
		return none, ctx.Err()
	}
}

// LoggingIn reports whether a login of the client is live, see [Logins].
func (c *Client) LoggingIn() bool {
	c.logins.mu.Lock()
	defer c.logins.mu.Unlock()
	return c.logins.live != nil
}

// SpareLogins returns how many streams may be opened beside one whose login is slow.
func (c *Client) SpareLogins() int {
	c.logins.mu.Lock()
	defer c.logins.mu.Unlock()
	return c.logins.room()
}
