package watch

import (
	"context"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	v3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"example.com/etcd/concurrency/internal/contexts"
	"example.com/etcd/concurrency/internal/retry"
)

// wrapped is the transport of a client whose Watcher the program has replaced, for example to add
// tracing. It needs a goroutine for each watch. It does not notice a lost connection, because
// etcd's client resumes the watches.
type wrapped struct {
	conn    *retry.Client
	watcher v3.Watcher
	md      metadata.MD // selects the gRPC stream (streamKeyFromCtx in client/v3's watch.go)
	ended   func(error) // gets the error of each watch that ends by itself
	opened  atomic.Bool // a call of Watch has returned, so the gRPC stream has had its login
}

func (w *wrapped) watch(s spec, handle func(Response)) (cancel func()) {
	ctx, cancel := context.WithCancel(metadata.NewOutgoingContext(contexts.CallerOf(s.ctx).Values(), w.md))
	opts := append([]v3.OpOption{v3.WithRev(s.from), v3.WithCreatedNotify()}, s.opts...)
	go func() {
		responses, stop := w.create(ctx, s.key, opts)
		defer stop()
		for {
			select {
			case resp, open := <-responses:
				if !open || resp.Err() != nil {
					w.ended(resp.Err())
					handle(Response{Canceled: true})
					return
				}
				h := resp.Header // not a pointer before client/v3 3.7
				header := &pb.ResponseHeader{
					ClusterId: h.GetClusterId(), MemberId: h.GetMemberId(), Revision: h.GetRevision(), RaftTerm: h.GetRaftTerm(),
				}
				handle(Response{Header: header, Events: resp.Events, Created: resp.Created})
			case <-ctx.Done():
				// The client closes the channel only when its next attempt to reach a server ends.
				return
			}
		}
	}()
	return cancel
}

// loginGrace is how long a canceled watch waits for the login of its stream.
const loginGrace = 10 * time.Second

// create calls Watch, which blocks until a server has responded. The caller calls stop when ctx has ended.
func (w *wrapped) create(ctx context.Context, key string, opts []v3.OpOption) (responses v3.WatchChan, stop func()) {
	if w.opened.Load() || !w.conn.CanLogIn() {
		return w.watcher.Watch(ctx, key, opts...), func() {}
	}

	// A canceled Watch returns at once, but its login goes on, and would replace the token after WithLogins has put it back.
	ctx, stop = contexts.WithGrace(ctx, loginGrace)
	_ = w.conn.WithLogins(true, func() error { // errors arrive as responses
		responses = w.watcher.Watch(ctx, key, opts...)
		return nil
	})
	w.opened.Store(true)
	return responses, stop
}
