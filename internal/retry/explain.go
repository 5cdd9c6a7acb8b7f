package retry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"example.com/etcd/concurrency/internal/errs"
	"example.com/etcd/concurrency/internal/rawclient"
)

// LastFailure returns why the client gets no responses: the reason why it can't connect, or else the last error of a
// request since the last response. It returns nil if no reason is known, as when the members are frozen. It does not block.
func (c *Client) LastFailure() error {
	var last error
	if p := c.lastFailure.Load(); p != nil {
		last = *p
	}
	return cmp.Or(c.ConnectionError(), last)
}

// Explain is [WithReason] for the client's [Client.LastFailure].
func (c *Client) Explain(err error) error { return WithReason(err, c.LastFailure()) }

// Diagnose is [Client.Explain] for an error that blames etcd, which may only have the wrong address. It also names the
// endpoints. They come last, because they would push the reason out of sight.
func (c *Client) Diagnose(err error) error {
	if endpoints := c.Endpoints(); len(endpoints) > 0 {
		return fmt.Errorf("%w; endpoints %s", c.Explain(err), errs.OneLine(fmt.Sprint(endpoints)))
	}
	return c.Explain(err)
}

// WithReason adds the reason to the text of err, in place of one that it has added before. The result matches the same
// errors as err. If the reason is nil, it is err itself.
func WithReason(err, reason error) error {
	if reason == nil {
		return err
	}
	if earlier, ok := err.(*explained); ok {
		err = earlier.err
	}

	text := errs.OneLine(rawclient.PlainText(reason))
	if strings.Contains(errs.OneLine(fmt.Sprint(err)), text) {
		return err
	}
	return &explained{err, text}
}

type explained struct {
	err    error
	reason string
}

func (e *explained) Error() string { return fmt.Sprintf("%v (last failure: %s)", e.err, e.reason) }

func (e *explained) Unwrap() error { return e.err }

// Record notes the result of a request or a renewal for [Client.LastFailure] and [Client.NoteResult].
func (c *Client) Record(err error) {
	c.NoteResult(err)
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
