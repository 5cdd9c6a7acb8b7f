package workload

import (
	"errors"
	"slices"
	"strings"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// This file checks that ErrLocked is true: somebody else held or awaited the lock during the call.

// A refusal is a call that has returned ErrLocked.
type refusal struct {
	call
	record history.Call
}

func (w *worker) noteRefusal(c call, record history.Call, err error) {
	if !errors.Is(err, concurrency.ErrLocked) || strings.HasPrefix(c.name, handed) { // such work checks itself
		return
	}
	if !w.Plan.exact() { // the auditor may see a key only after the call
		w.Excused("locked")
		return
	}

	w.Run.mu.Lock()
	defer w.Run.mu.Unlock()
	w.refusals = append(w.refusals, refusal{c, record})
}

// unfoundedRefusals finds calls that returned ErrLocked although nobody was in their way.
func (r *Run) unfoundedRefusals(h history.History) (found []history.Violation) {
	queues := h.Queues()
	for _, f := range r.refusals {
		taken := func(name string) bool { return f.blockedBy(queues[name]) }
		switch {
		case taken(f.name), slices.ContainsFunc(f.also, taken):
			r.Judged("locked")
		case f.excludesGoroutines() && f.hasNeighbor(h):
			r.Excused("locked")
		default:
			r.Judged("locked")
			found = append(found, violation(f.record.Package, "locked", f.record.Return,
				"%v: %s of %q returned ErrLocked, and nobody was in its way", f.record.Who, f.op, f.name))
		}
	}
	return found
}

// blockedBy reports whether the keys that a queue had during the call can have kept it out.
func (f refusal) blockedBy(lives []history.Life) bool {
	during, alike := Span{f.record.Call, f.record.Return}, 0
	for _, life := range lives {
		switch {
		case !during.overlaps(lifetime(life)):
		case f.op == "TryLock" && isMainKey(life, position{f.name, int64(f.lease)}):
		// The session's own key is no rival, unless it waits for one.
		case f.kind == "" || life.Kind != f.kind:
			return true
		default:
			alike++
		}
	}
	return f.kind == "p" && alike >= permits(f.name)
}

// excludesGoroutines reports whether a goroutine that has no key can be in the way of the call.
func (f refusal) excludesGoroutines() bool {
	return strings.HasPrefix(f.op, "Locks.") || strings.HasPrefix(f.op, "LocalMutex.")
}

// hasNeighbor reports whether another goroutine of the client has used the name during the call.
func (f refusal) hasNeighbor(h history.History) bool {
	during := Span{f.record.Call - instant, f.record.Return + instant}
	uses := func(who history.Who, name string, s Span) bool {
		return during.overlaps(s) && who == f.record.Who && name == f.name
	}
	return slices.ContainsFunc(h, func(r history.Record) bool {
		switch c, hold := r.Call, r.Hold; {
		case hold != nil:
			return uses(hold.Who, hold.Name, Span{hold.Start, hold.End})
		case c != nil && c.Op != history.Beside:
			return uses(c.Who, c.Name, Span{c.Call, c.Return}) && *c != f.record
		}
		return false
	})
}
