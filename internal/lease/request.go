package lease

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/retry"
	"example.com/etcd/concurrency/internal/watch"
)

// Do sends a request that is of no use without the lease, see [retry.Call]. If ctx is done, the
// client is closed or the lease is lost before the response, it returns ctx.Err() or the error of
// [Lease.Err]. If the response is that the lease does not exist, the session has ended.
func Do[R any](ctx context.Context, l *Lease, call func(context.Context) (R, error)) (R, error) {
	resp, err := retry.Call(ctx, &l.caller, call)
	if l.shared.Conn.OwnerClosed(err) {
		l.end(clientClosed)
	}
	switch {
	case err == nil:
	case ctx.Err() != nil:
		err = ctx.Err()
	case l.Err() != nil: // which may have caused err
		err = l.Err()
	case errors.Is(err, rpctypes.ErrLeaseNotFound):
		l.MarkGone()
	}
	return resp, err
}

// Check is [Lease.Err] for the start of a call. For a lease that is lost it returns
// rpctypes.ErrLeaseNotFound, as etcd would if the request were sent.
func (l *Lease) Check() error {
	err := l.Err()
	if err == ErrSessionExpired {
		err = rpctypes.ErrLeaseNotFound
	}
	return err
}

// Verify asks whether the lease exists, after its key was found deleted. If it does not, it
// ends the session. It returns [ErrSessionExpired] in both cases, or the error of ctx if that ends
// before the response.
func (l *Lease) Verify(ctx context.Context) error {
	if l.Err() != nil {
		return ErrSessionExpired
	}
	resp, err := Do(ctx, l, func(ctx context.Context) (*v3.LeaseTimeToLiveResponse, error) {
		return l.shared.Conn.Lease().TimeToLive(ctx, l.id)
	})
	switch {
	case err == nil && resp.TTL < 0: // the lease does not exist
		l.MarkGone()
	case ctx.Err() != nil:
		return ctx.Err()
	}
	return ErrSessionExpired
}

// WatchDeletions watches the deletions of all keys with the prefix. The caller knows the queue up
// to the revision rev. The watch begins now, or is one that an earlier wait has kept. It does not
// end with the caller's context, so that it can be kept again.
//
// It does not begin at rev, because the server serves a watch that starts in the past only every 100 ms
// (server/storage/mvcc/watchable_store.go).
func (l *Lease) WatchDeletions(prefix string, rev int64) *watch.Watcher {
	if w := l.keptWatch.Take(prefix, rev); w != nil {
		return w
	}
	return l.Watch(l.client.Ctx(), prefix, 0, v3.WithPrefix(), v3.WithFilterPut())
}

// KeepWatch keeps a watch for the session's next wait. The caller knows the queue up to the revision
// rev. A session that has ended keeps none, because etcd's own services open and orphan a session
// for each call.
func (l *Lease) KeepWatch(w *watch.Watcher, rev int64) {
	if w != nil && l.ctx.Err() == nil {
		l.keptWatch.Keep(w, rev)
	} else {
		w.Stop()
	}
}
