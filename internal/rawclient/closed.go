package rawclient

import (
	"cmp"
	"context"
	"errors"

	v3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	"example.com/etcd/concurrency/internal/contexts"
)

// A lifetime tells whether a client is closed. client.Ctx can't, because it also ends with Config.Context, and
// the client goes on working after that. A client that has not dialed has nothing else that Close would end, so
// it counts as closed when its context is done.
type lifetime struct {
	own        context.Context // client.Ctx
	configured context.Context // ends only with Config.Context
	open       context.Context // ends only with Close
}

func newLifetime(client *v3.Client) lifetime {
	own := cmp.Or(client.Ctx(), context.Background()) // a struct literal has none
	configured, _ := config[context.Context](client, "Context")
	conn := fieldAs[context.Context](client.ActiveConnection(), "ctx")
	if configured == nil || configured.Done() == nil || conn == nil {
		return lifetime{own: own, configured: context.WithoutCancel(own), open: own}
	}
	return lifetime{own: own, configured: configured, open: contexts.WithValuesOf(conn, own)}
}

// Closed reports whether the client is closed. Close ends client.Ctx first and the connection last, so while
// Config.Context lives, the former tells sooner.
func (l *lifetime) Closed() bool {
	return l.open.Err() != nil || (l.own.Err() != nil && l.configured.Err() == nil)
}

// Ctx returns a context with the values of Config.Context, which is canceled before the client's Close returns.
func (l *lifetime) Ctx() context.Context { return l.open }

// DefaultCtx returns the context for what has none of its own. It ends with Config.Context, but not with Close.
func (l *lifetime) DefaultCtx() context.Context { return l.configured }

// errConnClosing is how requests fail on a closed connection. gRPC has deprecated its name for it.
var errConnClosing = status.Error(codes.Canceled, "grpc: the client connection is closing")

// ConnClosed reports whether err means that the connection was closed, although the client may not be: the
// program has closed only the connection, or another client from which this one has borrowed it.
func (c *Client) ConnClosed(err error) bool {
	if !errors.Is(err, errConnClosing) {
		return false
	}
	// A proxy that shuts down may pass the same error on, so the state of the connection decides if it is known.
	conn := cmp.Or(c.leaseAPI().conn, c.client.ActiveConnection())
	return conn == nil || conn.GetState() == connectivity.Shutdown
}
