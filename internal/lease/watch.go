package lease

import (
	"context"

	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/watch"
)

// Watch watches a key, see [watch.Watches.Watch].
func (l *Lease) Watch(ctx context.Context, key string, from int64, opts ...v3.OpOption) *watch.Watcher {
	return l.shared.Watches.Watch(ctx, l.FailoverTimeout(), key, from, opts...)
}

// WatchDeletions watches the deletions of all keys with the prefix, which the caller has read at the
// revision rev. It reuses the watch that was passed to [Lease.KeepWatch] if it can. The caller stops the
// watch or passes it to KeepWatch.
//
// A new watch begins now and not at rev, because the server serves a watch that starts in the past only
// every 100 ms (server/storage/mvcc/watchable_store.go).
func (l *Lease) WatchDeletions(prefix string, rev int64) *watch.Watcher {
	if w := l.keptWatch.Take(prefix, rev); w != nil {
		return w
	}
	return l.Watch(l.Conn().Ctx(), prefix, 0, v3.WithPrefix(), v3.WithFilterPut())
}

// KeepWatch keeps a watch for the session's next wait. The caller has seen all changes up to the
// revision rev. If the session has ended, the watch is stopped instead: nobody may ever close an
// orphaned session.
func (l *Lease) KeepWatch(w *watch.Watcher, rev int64) {
	if w != nil && l.ctx.Err() == nil {
		l.keptWatch.Keep(w, rev)
	} else {
		w.Stop()
	}
}
