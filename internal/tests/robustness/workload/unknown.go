package workload

import (
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// A session may not know of a key of its lease, if a proxy has repeated a join, or a predecessor or the operator has left it.
// The package only promises to delete it when the name is asked for again. So such a key is no stray, and the operator
// deletes it after the faults.

// unknownKeys returns a function that reports whether a key may be unknown to its session.
func (r *Run) unknownKeys(h history.History) func(history.Life) bool {
	held := h.Held()
	return func(life history.Life) bool {
		// An orphan may leave only the key of a join that got no response. The history does not show responses, but a
		// key that was held is certainly known.
		return r.notedUnknown(life) || r.outlivedOrphan(life) && !held[history.Ticket{Name: life.Name, Token: life.Token}]
	}
}

// revisions are those from first to last.
type revisions struct{ first, last int64 }

// noteUnknown records that a key may have been created at one of the revisions, without the knowledge of its session.
func (r *Run) noteUnknown(key position, at revisions) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unknown[key] = append(r.unknown[key], at)
}

func (r *Run) notedUnknown(life history.Life) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.unknown[position{life.Name, life.Lease}], func(at revisions) bool {
		return at.first <= life.Token && life.Token <= at.last
	})
}

// noteOrphaned records that the session of a lease has been orphaned, for a successor.
func (r *Run) noteOrphaned(lease clientv3.LeaseID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.orphaned[int64(lease)] = append(r.orphaned[int64(lease)], r.Now())
}

// outlivedOrphan reports whether a key existed, or its join was under way, when its session was orphaned.
func (r *Run) outlivedOrphan(life history.Life) bool {
	sent := life.Created - r.audit.delayOf(life.Token)
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.orphaned[life.Lease], func(at time.Duration) bool {
		return sent <= at && (life.Deleted == 0 || at < life.Gone)
	})
}

func (r *Run) deleteUnknownKeys() {
	r.awaitAudit()
	unknown := r.unknownKeys(r.rec.History())
	for _, k := range r.audit.queued() {
		if unknown(k.Life) {
			r.take(k)
		}
	}
}
