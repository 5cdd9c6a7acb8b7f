package watch

import (
	"sync"
	"time"
)

// keptFor is how long an unused watch is kept. A longer time would gain little: it would spare a session less than one
// new watch per second. And while a watch is kept, the servers send it an event for every deletion that it watches.
const keptFor = time.Second

// Kept keeps the watch that a session has used last, so that the session's next wait for the same key can reuse it. That
// saves the round trip that creates a watch. Where few sessions share a lock, each of them waits for the same key every time.
type Kept struct {
	mu     sync.Mutex // guards the fields below; held while a watch is stopped, which waits for no server
	watch  *Watcher   // nil: none is kept
	rev    int64      // at least the revision of the last event that the watch has delivered
	expiry *time.Timer
	closed bool
}

// Keep keeps w in place of the watch that was kept before. The subscriber of w has seen all changes up to the revision rev.
// If no server has created w yet, Keep stops it instead, because its member may be unresponsive.
func (k *Kept) Keep(w *Watcher, rev int64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.closed || !w.created() {
		w.Stop()
		return
	}
	k.watch.Stop()
	w.Expect()
	k.watch, k.rev = w, rev
	if k.expiry == nil {
		k.expiry = time.AfterFunc(keptFor, k.drop)
	} else {
		k.expiry.Reset(keptFor)
	}
}

// Take removes and returns the kept watch if it watches key and will deliver all events after rev. Otherwise it returns nil.
func (k *Kept) Take(key string, rev int64) (w *Watcher) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.watch != nil && k.watch.Key == key && k.rev <= rev {
		w, k.watch = k.watch, nil
	}
	return w
}

// drop stops the kept watch.
func (k *Kept) drop() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.watch.Stop()
	k.watch = nil
}

// Close stops the kept watch. From then on, Keep stops each watch that it is given.
func (k *Kept) Close() {
	k.mu.Lock()
	k.closed = true
	if k.expiry != nil {
		k.expiry.Stop()
	}
	k.mu.Unlock()
	k.drop()
}
