package retry

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// refusal is a login that a server has refused. That costs the server as much as one that succeeds.
type refusal struct {
	password string // a program may assign another one to its client
	at       time.Time
	tried    atomic.Int64  // how many periods of MaxPause after at have had their attempt
	replaced chan struct{} // closed when there is news: another refusal, or a response
}

// UnlessRefused calls send, which sends a request or opens a stream.
//
// When the servers have refused the client's password, UnlessRefused returns the same error for [MaxPause].
// Then one caller tries again, and the others wait for the outcome. The [gate] can't do that, because the error ends each call.
func (c *Client) UnlessRefused(ctx context.Context, send func() error) error {
	if r := c.refusal.Load(); r != nil && r.password == c.etcd.Password {
		if err := c.awaitLogin(ctx, r); err != nil {
			return err
		}
	}
	err := send()
	switch {
	case errors.Is(err, rpctypes.ErrAuthFailed):
		c.setRefusal(&refusal{password: c.etcd.Password, at: time.Now(), replaced: make(chan struct{})})
	case c.refusal.Load() != nil && (err == nil || !Transient(err)):
		c.setRefusal(nil)
	}
	return err
}

// LoginRefused reports whether the servers have just refused the client's password.
func (c *Client) LoginRefused() bool {
	r := c.refusal.Load()
	return r != nil && time.Since(r.at) < 2*MaxPause
}

func (c *Client) setRefusal(r *refusal) {
	if old := c.refusal.Swap(r); old != nil {
		close(old.replaced)
	}
}

// awaitLogin returns nil if the caller may send, because it is the one to try or the password works again.
func (c *Client) awaitLogin(ctx context.Context, r *refusal) error {
	for {
		age := time.Since(r.at)
		period, tried := int64(age/MaxPause), r.tried.Load()
		if period == 0 {
			return rpctypes.ErrAuthFailed
		}
		if period > tried && r.tried.CompareAndSwap(tried, period) {
			return nil
		}
		select {
		case <-r.replaced:
			if c.refusal.Load() != nil {
				return rpctypes.ErrAuthFailed
			}
			return nil
		case <-time.After(MaxPause - age%MaxPause):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
