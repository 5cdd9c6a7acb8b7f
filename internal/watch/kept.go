package watch

import (
	"sync"
	"time"
)

// keptFor is how long a watch is kept that nobody uses. A session that comes back later saves less than one
// watch a second, and until then the servers send it every release.
const keptFor = time.Second

// Kept keeps the latest watch of a session for its next wait for the same key, because to create a watch
// takes a round trip. Where few sessions share a lock, each of them waits for the same key every time.
type Kept struct {
	mu     sync.Mutex // guards the fields below; held while a watch is stopped, which waits for no server
	watch  *Watcher   // nil: none is kept
	rev    int64      // of the last event that the watch has delivered, or later
	expiry *time.Timer
	closed bool
}

// Keep keeps w, whose subscriber knows the state at rev. It stops a watch that is not created yet, because
// its member may be unresponsive.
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

// Take returns the kept watch if it is one of the key and will deliver all events after rev, and nil
// otherwise.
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

// Close stops the kept watch, and every one that is to be kept later.
func (k *Kept) Close() {
	k.mu.Lock()
	k.closed = true
	if k.expiry != nil {
		k.expiry.Stop()
	}
	k.mu.Unlock()
	k.drop()
}
