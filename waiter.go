package concurrency

import (
	"context"
	"time"

	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/watch"
)

// wait returns the first view in which the ticket owns. It returns an error only if
//
//   - the ticket is gone: [ErrSessionExpired];
//   - ctx, the client or the lease has ended;
//   - a read returns a permanent error.
func (q queue) wait(ctx context.Context, v view) (view, error) {
	w := &waiter{queue: q, view: v}
	// A session that was far back would receive an event for every release if it kept the watch of
	// the whole queue until its next wait.
	keep := true
	for !w.view.owns() {
		if !w.view.near() {
			keep = false
			if moved, err := w.approach(ctx); err != nil {
				return w.view, err
			} else if !moved {
				continue
			}
		}
		if err := w.follow(ctx, keep); err != nil {
			return w.view, err
		}
	}
	return w.view, nil
}

// waiter waits until a ticket owns. Far back in the queue it watches one key ahead, see approach. Near the head it
// watches the whole queue, see follow.
type waiter struct {
	queue
	view   view
	traced ticket // the one directly ahead that was last reported to the trace
}

// ownWatchDelay is how long a waiter far back waits before it also watches its own keys. In a queue that moves fast it
// is near the head by then, and needs no such watch.
const ownWatchDelay = 500 * time.Millisecond

// approach waits until the ticket [view.toWatch] is gone. If the waiter has to follow the queue then, approach reports
// that the queue has moved. In all other cases it reads the queue.
func (w *waiter) approach(ctx context.Context) (moved bool, err error) {
	l, known := w.lease(), w.view.header.Revision
	w.trace(ctx)
	// The key is watched as a prefix, because the kept watch is known by its prefix, and the next wait may need all
	// keys below it. If other keys begin with this one, their deletions cost a read.
	ahead, _ := w.watchDeletions(w.view.toWatch().key, known)
	var own *watch.Watcher
	defer func() {
		own.Stop()
		// If the same sessions acquire the lock in turn, each waits for the same key every time.
		w.keep(ahead, known)
	}()
	for delay := time.After(ownWatchDelay); ; {
		var resp v3.WatchResponse
		select {
		case resp = <-ahead.Events():
		case resp = <-own.Events():
		case <-delay:
			own = w.watchOwn(ctx, w.view.mine, known)
			continue
		case <-ctx.Done():
			return false, ctx.Err()
		case <-l.lost.Done():
			return false, l.loss()
		}
		if !watch.Missed(resp, known) {
			continue
		}
		known = max(known, resp.Header.GetRevision())
		// The watch with which follow begins makes it read the queue, so there is no gap.
		if len(resp.Events) > 0 && w.rule.followsQueue() {
			return true, nil
		}
		return false, w.read(ctx)
	}
}

// follow watches the whole queue until the ticket owns, or a read shows that it is not near the head. The watch proves
// the ownership without a call, see [view.apply].
func (w *waiter) follow(ctx context.Context, keep bool) (err error) {
	l := w.lease()
	watcher, _ := w.watchQueue(w.view.header.Revision)
	defer func() {
		if keep && err == nil {
			w.keep(watcher, w.view.header.Revision)
		} else {
			watcher.Stop()
		}
	}()
	for {
		w.trace(ctx)
		var resp v3.WatchResponse
		select {
		case resp = <-watcher.Events():
		case <-ctx.Done():
			return ctx.Err()
		case <-l.lost.Done():
			return l.loss()
		}
		switch gone, stale := w.view.apply(resp); {
		case gone:
			return ErrSessionExpired
		// An orphaned session has no deadline. Its lease may have ended before a late watch reports it.
		case stale, w.view.owns() && l.ctx.Err() != nil:
			if err := w.read(ctx); err != nil || !w.view.near() {
				return err
			}
		}
		if w.view.owns() {
			return nil
		}
	}
}

func (w *waiter) read(ctx context.Context) (err error) {
	w.view, err = w.readAhead(ctx, w.view.mine)
	return err
}

func (w *waiter) trace(ctx context.Context) { w.traced = w.traceWaiting(ctx, w.view, w.traced) }

// watchQueue watches the whole queue, see [queue.watchDeletions].
func (q queue) watchQueue(rev int64) (w *watch.Watcher, kept bool) {
	return q.watchDeletions(q.prefix, rev)
}

// watchDeletions watches the deletions of all keys with the prefix. The caller knows the queue up to the revision rev.
// The watch begins now, or is one that an earlier wait has kept, which is reported. It does not end with the caller's
// context, so that it can be kept again.
//
// It does not begin at rev, because the server serves a watch that starts in the past only every 100 ms
// (server/storage/mvcc/watchable_store.go).
func (q queue) watchDeletions(prefix string, rev int64) (w *watch.Watcher, kept bool) {
	l := q.lease()
	if w = l.kept.Take(prefix, rev); w != nil {
		return w, true
	}
	return l.watch(l.client.Ctx(), prefix, 0, v3.WithPrefix(), v3.WithFilterPut()), false
}

// watchOwn watches the keys of a ticket, which existed at the revision rev, for their deletion. It begins in the past,
// because the 100 ms of [queue.watchDeletions] don't matter here.
func (q queue) watchOwn(ctx context.Context, t ticket, rev int64) *watch.Watcher {
	l := q.lease()
	return l.state.watches.WatchAll(ctx, l.patience(), q.keys(t.key), rev+1, v3.WithFilterPut())
}

// keep keeps a watch for the session's next wait. The caller knows the queue up to the revision rev. A session that has
// ended keeps none, because etcd's own services open and orphan a session for each call.
func (q queue) keep(w *watch.Watcher, rev int64) {
	if l := q.lease(); w != nil && l.ctx.Err() == nil {
		l.kept.Keep(w, rev)
	} else {
		w.Stop()
	}
}
