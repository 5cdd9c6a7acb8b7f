package txn

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/watch"
)

// awaitTurn waits until the attempt may commit. It returns errConflict if another transaction of the client has
// shown that the commit would conflict, and the next attempt has no use for the response.
func (a *Attempt) awaitTurn() error {
	begin := time.Now()
	latest := a.contender.acquire(a.options.Ctx, a.bid())
	a.report.Paused += time.Since(begin)

	switch {
	case !a.outdatedBy(latest):
		return nil
	case !a.options.Level.Snapshot:
		a.snapshot = snapshot{} // the next attempt has to read the latest revision
	case a.coveredBy(latest):
		a.snapshot = latest
	default:
		return nil // the commit fetches all values in one request, where the function would need one for each
	}
	a.contender.keepTurn()
	return errConflict
}

func (a *Attempt) bid() bid {
	working := time.Since(a.began) - a.report.Reading
	return bid{contended: a.contended(), began: a.began, reading: a.report.Reading, working: working, heritage: a.heritage()}
}

// heritage returns the keys that the attempt has read, if all of them will be in its [Attempt.result].
func (a *Attempt) heritage() string {
	if !a.options.Level.Snapshot || !a.reads.spans.empty() {
		return ""
	}
	if a.conflicts > 0 && a.report.Reading > 0 { // new values have led it to new keys, and will do so again
		return ""
	}
	for key := range a.reads.keys {
		if w := a.writes.to(key); w != nil && !w.predictable() {
			return ""
		}
	}
	return strings.Join(slices.Sorted(maps.Keys(a.reads.keys)), "\x00")
}

// coveredBy reports whether a state of the store has all that the attempt has read.
func (a *Attempt) coveredBy(latest snapshot) bool {
	for key := range a.reads.keys {
		if _, known := latest.known.get(key); !known {
			return false
		}
	}
	return a.reads.spans.empty()
}

// contended returns what the attempt contends for: keys that it reads, checks and writes, and ranges that it
// reads and writes to.
func (a *Attempt) contended() (ivs []Interval) {
	if !a.options.Level.CheckReads {
		return nil
	}
	for _, w := range a.writes.log {
		if _, read := a.reads.keys[w.begin]; read && !w.isInterval() {
			ivs = append(ivs, w.Interval)
		}
		if s := a.reads.spanAt(w.begin); s != nil {
			ivs = append(ivs, s.Interval)
		} else if s, ok := a.reads.spans.first(w.Interval); ok {
			ivs = append(ivs, s.Interval)
		}
	}
	return slices.Compact(ivs)
}

// outdatedBy reports whether a newer state of the store shows that something has changed since it was read.
func (a *Attempt) outdatedBy(latest snapshot) bool {
	return latest.header != nil && !a.reads.empty() && latest.header.Revision > a.header.GetRevision() &&
		len(differences(&a.reads, &latest.known)) > 0
}

// result is the state of the keys that the attempt has read or written, after its commit. The header is a copy,
// because the response belongs to the caller of [Run].
func (a *Attempt) result(resp *v3.TxnResponse) snapshot {
	known, rev := newCache(), resp.Header.GetRevision()
	maps.Insert(known.keys, a.reads.all())
	for _, w := range a.writes.log {
		old, read := known.keys[w.begin]
		switch {
		case w.isInterval():
			for key := range known.keys {
				if w.contains(key) && a.writes.keys.get(key) == nil {
					known.keys[key] = nil
				}
			}
		case w.deletes():
			known.keys[w.begin] = nil
		case w.plain && (read || a.reads.spanAt(w.begin) != nil):
			kv := w.entry()
			old = orZero(old)
			kv.ModRevision, kv.CreateRevision, kv.Version = rev, cmp.Or(old.CreateRevision, rev), old.Version+1
			known.keys[w.begin] = kv
		default: // a key that was not read has an unknown create revision, and options may keep the old value
			delete(known.keys, w.begin)
		}
	}
	return snapshot{watch.HeaderAt(resp.Header, rev), known}
}

// declined reports whether the function, which has ended with err, has decided to write nothing.
func (a *Attempt) declined(err error) bool {
	if a.err != nil {
		return a.err == errRetry // otherwise a read has failed
	}
	return err != nil || a.writes.empty()
}
