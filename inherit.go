package concurrency

import (
	"context"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	v3 "go.etcd.io/etcd/client/v3"
)

// mayInherit reports whether the queue may have a key that a former process has left to the lease.
// Such a key is older than any new ticket, so the view shows it, unless the view leaves keys out or
// its own ticket is inherited too.
func (q queue) mayInherit(v view) bool {
	id := hexID(q.session.id)
	ofLease := func(t ticket) bool { return strings.Contains(t.key, id) }
	return !v.complete || !q.rule.includesOwnKey() || v.mine.rev <= q.lease().since && !v.alone ||
		slices.ContainsFunc(v.ahead, ofLease)
}

// deleteInherited deletes the keys that a former process has left to the lease in this queue, and
// reports whether there were any. They would remain, because the session keeps their lease alive. A
// Mutex continues with its own key, which is the same in all processes.
func (q queue) deleteInherited(ctx context.Context) (deleted bool) {
	l, id := q.lease(), hexID(q.session.id)
	var names []string
	var parts []keyRange
	for _, prefix := range q.prefixes() {
		for _, kind := range []string{"", readers.kind, permits(1).kind} {
			name := prefix + kind + id
			names = append(names, name)
			// '0' is the byte after '/', so the range includes name and every name/NUMBER.
			parts = append(parts, keyRange{from: name, end: name + "0"})
		}
	}
	var read [][]*mvccpb.KeyValue
	// The server has accepted the join, which has two operations for each queue.
	for some := range slices.Chunk(parts, max(3, 2*len(q.prefixes()))) {
		more, _, err := q.read(ctx, some, l.since)
		if err != nil {
			return false // the acquisition waits, or gets the error itself
		}
		read = append(read, more...)
	}
	for i, kvs := range read {
		for _, kv := range kvs {
			t, number := ticketOf(kv), strings.TrimPrefix(string(kv.Key), names[i])
			foreign := number != "" && strings.LastIndexByte(number, '/') != 0 // such as the key of a lock with a longer name
			if foreign || t.key == q.key() || inUse(l.id, t.key, number) {
				continue
			}
			if cleaned := (queue{session: q.session, prefix: q.prefix}).cleanIfUnwanted(t); cleaned != nil {
				deleted = true
				select {
				case <-cleaned:
				case <-ctx.Done():
				}
			}
		}
	}
	return deleted
}

// inUse reports whether a handle of this process uses the key, on any open client. The keys of a
// MultiMutex have one slot and the same number.
func inUse(id v3.LeaseID, key, number string) bool {
	registry.mu.Lock()
	defer registry.mu.Unlock()
	for _, state := range registry.of.All() {
		if state.closed.Load() {
			continue
		}
		state.mu.Lock()
		slots := state.slots.Load(id)
		state.mu.Unlock()
		if slots != nil && slots.uses(key, number) {
			return true
		}
	}
	return false
}
