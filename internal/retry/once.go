package retry

import (
	"context"
	"time"

	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/rawclient"
)

// Do is [Call] with a budget of its own.
func Do[R any](
	ctx context.Context, patience time.Duration, onRetry func(error), send func(context.Context) (R, error),
) (R, error) {
	caller := &Caller{Client: NewClient(&v3.Client{}), Patience: patience}
	if onRetry != nil {
		caller.OnRetry = func(_ context.Context, err error) { onRetry(err) }
	}
	return Call(ctx, caller, send)
}

// KV is [rawclient.Client.KV].
func KV(client *v3.Client) v3.KV { return rawclient.New(client).KV() }

// Lease is [rawclient.Client.Lease].
func Lease(client *v3.Client) v3.Lease { return rawclient.New(client).Lease() }

// NewWatcher is [rawclient.Client.NewWatcher].
func NewWatcher(client *v3.Client) v3.Watcher { return rawclient.New(client).NewWatcher() }
