package workload

import (
	"context"
	"time"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// An operator who acts at random times hardly ever hits a window of a few milliseconds. With [Plan.Ambushes], it also
// waits for such moments.

// The faults that the report counts for them.
const (
	EarlyEviction   = "evict a holder that has just got in"
	EarlyRevocation = "revoke a lease just before its joins"
)

// ambushed draws whether the operator strikes now, as it does at one in n of its chances.
func (w *worker) ambushed(n int) bool { return w.Plan.Ambushes && !closed(w.calm) && w.oneIn(n) }

// evictEarly deletes the key of an ownership after a delay.
func (w *worker) evictEarly(ctx context.Context, o history.Hold, delay time.Duration) {
	Pause(ctx, delay)
	for _, k := range w.audit.queued() {
		if k.Name == o.Name && k.Token == o.Token {
			w.Record(history.Fault{What: EarlyEviction, On: k.key, From: w.Now(), To: w.Now()})
			w.Run.take(k)
		}
	}
}

// revokeEarly revokes the lease of a session that is about to be used, so that only the responses to its calls tell it.
func (w *worker) revokeEarly(s *session) {
	from := w.Now()
	on := w.revoke(int64(s.lease))
	w.Record(history.Fault{What: EarlyRevocation, On: on, From: from, To: w.Now()})
}
