package txn

import (
	"bytes"
	"cmp"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// An interval is read in pieces, each of which comes from the first of these that knows its beginning:
//
//	a deletion by the attempt   nothing is left there, and nothing is read
//	the read set                what was read stays as it was
//	the snapshot                the piece is copied to the read set
//	the servers                 up to where one of the others knows more
//
// Then the attempt's writes to single keys are laid over it.

// prefetch reads what the options ask for, in one request if possible.
func (a *Attempt) prefetch() {
	queries := a.missing(a.options.Prefetch)
	for _, iv := range a.options.PrefetchRanges {
		if a.known.spanAt(iv.begin) == nil {
			queries = append(queries, query{Interval: iv})
		}
	}
	a.load(&a.reads, queries, 0)
	for _, iv := range a.options.PrefetchRanges {
		rev := int64(0)
		if s := a.reads.spanAt(iv.begin); s != nil {
			rev = s.rev // the rest of a long interval is read at the revision of its first page
		}
		a.scan(iv, 0, rev)
	}
}

// scan adds the interval to the read set and returns its first n keys as the attempt sees them, or all if n
// is 0. At isolation levels without a snapshot it reads at the revision rev, or at the latest one if rev is
// 0. The caller owns the slice, but not the entries.
func (a *Attempt) scan(iv Interval, n int, rev int64) (found []*mvccpb.KeyValue) {
	// So many keys of the store are needed that n are left after overlay.
	needed := n
	if n > 0 {
		for key, w := range a.written {
			if w.deletes() && iv.contains(key) {
				needed++
			}
		}
		if !a.options.Level.Snapshot {
			for key, kv := range a.reads.keys {
				if kv == nil && iv.contains(key) {
					needed++ // it may have been created since it was read
				}
			}
		}
	}
	a.remember(query{iv, needed})
	for rest := iv; ; {
		piece := a.piece(rest, max(0, needed-len(found)), &rev)
		found = append(found, piece.kvs...)
		if piece.end == iv.end || n > 0 && len(found) >= needed {
			// Beyond the last piece there may be keys that come before the attempt's next write.
			return a.overlay(found, Interval{iv.begin, piece.end}, n)
		}
		rest.begin = piece.end
	}
}

// piece returns the beginning of an interval, up to its n-th key unless n is 0. If it has to call the
// servers, it sets rev to the revision of their response.
func (a *Attempt) piece(rest Interval, n int, rev *int64) span {
	gap := rest // shrinks to the part that one source determines
	for _, w := range a.deleted {
		if w.contains(rest.begin) {
			return span{Interval: Interval{rest.begin, minEnd(rest.end, w.end)}}
		}
		if w.begin > rest.begin {
			gap.end = minEnd(gap.end, w.begin)
		}
	}
	if s := a.reads.spanAt(rest.begin); s != nil {
		return s.cut(gap).head(n)
	}
	if i := a.reads.nextSpan(rest.begin); i < len(a.reads.spans) {
		gap.end = minEnd(gap.end, a.reads.spans[i].begin)
	}
	if s := a.fromSnapshot(gap, n); s != nil {
		a.reads.insert(s.cut(gap).head(n)) // no more than needed, because the commit checks it
		return a.reads.spanAt(rest.begin).cut(gap)
	}
	a.load(&a.reads, []query{{gap, n}}, *rev)
	s := a.reads.spanAt(rest.begin)
	*rev = s.rev
	return s.cut(gap)
}

// readAheadAfter is how many keys of a range a function must have read to count as paging.
const readAheadAfter = 16

// fromSnapshot returns a span of the snapshot that contains the beginning of gap, or nil.
//
// If the function pages through a range, fromSnapshot reads ahead by as many keys as were read so
// far. A server counts all keys of the range for each request, so small pages take quadratic time.
func (a *Attempt) fromSnapshot(gap Interval, n int) *span {
	if s := cmp.Or(a.known.spanAt(gap.begin), a.ahead.spanAt(gap.begin)); s != nil {
		return s
	}
	i := a.reads.nextSpan(gap.begin) - 1
	if n == 0 || !a.options.Level.Snapshot || i < 0 || a.reads.spans[i].end != gap.begin {
		return nil
	}
	read := len(a.reads.spans[i].kvs)
	if read < readAheadAfter {
		return nil
	}
	a.ahead = cache{}
	a.load(&a.ahead, []query{{gap, max(n, read)}}, 0)
	return a.ahead.spanAt(gap.begin)
}

// overlay lays the attempt's writes over the keys found in an interval, and returns the first n, or all if n
// is 0. At isolation levels without a snapshot, keys that were read before keep their values.
func (a *Attempt) overlay(found []*mvccpb.KeyValue, iv Interval, n int) []*mvccpb.KeyValue {
	over := map[string]*mvccpb.KeyValue{} // nil: the key does not exist
	if !a.options.Level.Snapshot {
		for key, kv := range a.reads.keys {
			if iv.contains(key) && a.writeTo(key) == nil {
				over[key] = kv
			}
		}
	}
	for key, w := range a.written {
		if iv.contains(key) {
			over[key] = w.entry()
		}
	}
	if len(over) > 0 {
		found = slices.DeleteFunc(found, func(kv *mvccpb.KeyValue) bool {
			_, replaced := over[string(kv.Key)]
			return replaced
		})
		for _, kv := range over {
			if kv != nil {
				found = append(found, kv)
			}
		}
		slices.SortFunc(found, func(x, y *mvccpb.KeyValue) int { return bytes.Compare(x.Key, y.Key) })
	}
	if n > 0 && len(found) > n {
		found = found[:n]
	}
	return found
}

// remember notes that the function has asked for an interval, so that a commit that conflicts can read it
// again. Of intervals with the same begin the longest is enough.
func (a *Attempt) remember(q query) {
	if earlier, ok := a.queries[q.begin]; ok {
		if minEnd(q.end, earlier.end) == q.end {
			q.end = earlier.end
		}
		if q.limit == 0 || earlier.limit == 0 {
			q.limit = 0
		} else {
			q.limit = max(q.limit, earlier.limit)
		}
	}
	if a.queries == nil {
		a.queries = map[string]query{}
	}
	a.queries[q.begin] = q
}
