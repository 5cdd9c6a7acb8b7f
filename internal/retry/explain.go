package retry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"example.com/etcd/concurrency/internal/rawclient"
)

// Explain adds to err why the client gets no responses, if that is known: the reason why it can't connect,
// or else the last error of a request since the last response. It adds only text, so the result matches
// the same errors as err. It does not block.
func (c *Client) Explain(err error) error {
	var last error
	if p := c.lastFailure.Load(); p != nil {
		last = *p
	}
	reason := cmp.Or(c.ConnectionError(), last)
	if err == nil || reason == nil || strings.Contains(err.Error(), reason.Error()) {
		return err
	}
	return fmt.Errorf("%w (last failure: %v)", err, reason)
}

// Record notes the result of a request or a renewal for [Client.Explain].
func (c *Client) Record(err error) {
	switch {
	case err == nil || !Transient(err):
		if c.lastFailure.Load() != nil { // most calls only read
			c.lastFailure.Store(nil)
		}
	case !errors.Is(err, context.Canceled) && !errors.Is(err, context.DeadlineExceeded):
		if rawclient.NoBackend(err) { // its message, if any, does not say so
			err = fmt.Errorf("a gateway has no route to etcd, or no response from it: %w", err)
		}
		c.lastFailure.Store(new(err))
	}
}
