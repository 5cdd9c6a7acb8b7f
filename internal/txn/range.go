package txn

import (
	"cmp"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// An interval is read in pieces, each of which comes from the first of these that knows its beginning:
//
//	the view       it was read before, or the attempt has deleted it
//	the read set   it was prefetched
//	the snapshot   the piece is copied to the read set
//	the servers    up to where one of the others knows more

// prefetch reads what the options ask for, in one request if possible.
func (a *Attempt) prefetch() {
	queries := a.missing(a.options.Prefetch)
	for _, iv := range a.options.PrefetchRanges {
		if a.known.spanAt(iv.begin) == nil {
			queries = append(queries, query{Interval: iv})
		}
	}
	a.load(&a.reads, queries, 0)
	a.pin(a.options.Prefetch)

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
func (a *Attempt) scan(iv Interval, n int, rev int64) []*mvccpb.KeyValue {
	needed := a.view.needed(iv, n)

	found := 0
	for rest := iv; ; {
		head, settled := a.view.settled.head(rest)
		if !settled {
			piece := a.piece(head, max(0, needed-found), &rev)
			a.settle(piece)
			head = piece.Interval
		}

		found += a.view.stored.count(head)
		enough := n > 0 && found >= needed
		if enough || head.end == iv.end {
			a.remember(query{iv, needed})
			return a.view.first(iv, n)
		}
		rest.begin = head.end
	}
}

// piece adds the beginning of a gap in the view to the read set, up to its n-th key unless n is 0, and returns
// it. If it has to call the servers, it sets rev to the revision of their response.
func (a *Attempt) piece(gap Interval, n int, rev *int64) span {
	if s := a.reads.spanAt(gap.begin); s != nil {
		return s.cut(gap).head(n)
	}
	if next, ok := a.reads.spans.first(gap); ok {
		gap.end = next.begin
	}

	if s := a.fromSnapshot(gap, n); s != nil {
		a.reads.insert(s.cut(gap).head(n)) // no more than needed, because the commit checks it
		return a.reads.spanAt(gap.begin).cut(gap)
	}

	a.load(&a.reads, []query{{gap, n}}, *rev)
	s := a.reads.spanAt(gap.begin)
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
	if n == 0 || !a.options.Level.Snapshot {
		return nil
	}

	before := a.reads.spanEndingAt(gap.begin)
	if before == nil {
		return nil
	}
	read := len(before.kvs)
	if read < readAheadAfter {
		return nil
	}

	a.ahead = cache{}
	a.load(&a.ahead, []query{{gap, max(n, read)}}, 0)
	return a.ahead.spanAt(gap.begin)
}

// remember notes that the function has read an interval, so that a commit that conflicts can read it again.
func (a *Attempt) remember(q query) {
	if earlier, ok := a.queries[q.begin]; ok {
		q = a.merge(q, earlier)
	}
	if a.queries == nil {
		a.queries = map[string]query{}
	}
	a.queries[q.begin] = q
}

// merge returns one query for what two with the same begin have read.
func (a *Attempt) merge(long, short query) query {
	if !long.covers(short.Interval) {
		long, short = short, long
	}

	switch {
	case long.limit == 0:
	case short.limit > 0:
		long.limit = max(long.limit, short.limit)
	case short.end == long.end:
		long.limit = 0
	default: // one more key shows that the short interval has no others
		long.limit = max(long.limit, a.view.stored.count(short.Interval)+1)
	}
	return long
}
