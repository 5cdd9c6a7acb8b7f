package watch

import (
	"context"

	v3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency/internal/contexts"
)

// wrapped is the transport of a client whose Watcher the program has replaced, for example to add
// tracing. It needs a goroutine for each watch. It does not notice a lost connection, because
// etcd's client resumes the watches.
type wrapped struct {
	watcher v3.Watcher
	md      metadata.MD // selects the gRPC stream (streamKeyFromCtx in client/v3's watch.go)
}

func (w wrapped) watch(s spec, handle func(v3.WatchResponse)) (cancel func()) {
	ctx, cancel := context.WithCancel(metadata.NewOutgoingContext(contexts.CallerOf(s.ctx).Values(), w.md))
	opts := append([]v3.OpOption{v3.WithRev(s.from), v3.WithCreatedNotify()}, s.opts...)
	go func() {
		responses := w.watcher.Watch(ctx, s.key, opts...) // blocks until a server has responded
		for {
			select {
			case resp, open := <-responses:
				if !open || resp.Err() != nil {
					handle(v3.WatchResponse{Canceled: true})
					return
				}
				handle(resp)
			case <-ctx.Done():
				// The client closes the channel only when its next attempt to reach a server ends.
				return
			}
		}
	}()
	return cancel
}
