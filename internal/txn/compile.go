package txn

import (
	"maps"
	"slices"

	v3 "go.etcd.io/etcd/client/v3"
)

// compiled is the etcd transaction of an attempt. An example is an attempt at SerializableSnapshot that has
// read the key a and the range [q/, q0), which has the key q/1 alone, at revision 10, and puts the key b:
//
//	If     the guards
//	       mod([q/, q0)) < 11   no key was put in the range
//	       mod(a) = 3
//	       mod(b) < 11          only at this level, because b was not read
//	       mod(q/1) = 7         not deleted either
//	Then   put b
//	Else   the guards by themselves
//	       get [q/, q0), get a  for the next attempt
type compiled struct {
	cmps       []v3.Cmp
	then, els  []v3.Op
	rereadings []query // the reads in els, which come after the guards
}

// compile builds the transaction. Equal attempts give equal transactions, whatever the order of the maps.
func (a *Attempt) compile() compiled {
	guards := a.options.Guards
	c := compiled{cmps: slices.Concat(guards, a.checks())}
	if len(guards) > 0 {
		c.els = []v3.Op{v3.OpTxn(guards, nil, nil)} // distinguishes a false guard from a conflict
	}
	for _, w := range a.writes.log {
		c.then = append(c.then, a.operations(w)...)
	}
	if a.options.Level.Snapshot {
		// Reading again only saves calls, so it must not make the transaction larger than it is.
		limit := max(len(c.cmps)-len(guards), len(c.then))
		c.rereadings = a.rereadings()
		c.rereadings = c.rereadings[:min(len(c.rereadings), limit)]
		for _, q := range c.rereadings {
			c.els = append(c.els, a.uncached(q).op(a.page))
		}
	}
	if len(c.then)+len(c.els) == 0 {
		c.els = append(c.els, linearizable(c.cmps))
	}
	return c
}

// checks returns the comparisons that fail if the attempt conflicts.
func (a *Attempt) checks() (cmps []v3.Cmp) {
	level := a.options.Level
	if level.CheckReads {
		for _, s := range a.reads.spans.all() {
			cmps = append(cmps, unchanged(s.Interval, s.rev))
		}
	}
	byKey := map[string]v3.Cmp{}
	// Without reads there is no revision since which the keys could have changed. The header may be that of
	// an earlier attempt.
	if level.CheckWrites && !a.reads.empty() {
		for _, w := range a.writes.log {
			if w.isInterval() {
				cmps = append(cmps, unchanged(w.Interval, a.header.Revision))
			} else if a.reads.spanAt(w.begin) == nil { // otherwise the span is compared
				byKey[w.begin] = v3.Compare(v3.ModRevision(w.begin), "<", a.header.Revision+1)
			}
		}
	}
	if level.CheckReads {
		// The keys of a span are compared too, because the comparison of an interval ignores deletions. A key
		// that does not exist has mod revision 0.
		for key, kv := range a.reads.all() {
			byKey[key] = v3.Compare(v3.ModRevision(key), "=", orZero(kv).ModRevision)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		cmps = append(cmps, byKey[key])
	}
	return cmps
}

// unchanged is true if no key of the interval was put after the revision.
func unchanged(iv Interval, rev int64) v3.Cmp {
	return v3.Compare(v3.ModRevision(iv.first()), "<", rev+1).WithRange(iv.end)
}

// rereadings returns queries for what the next attempt will probably read: the intervals that the function
// has asked for, which may have other first keys by then, and the keys.
func (a *Attempt) rereadings() (queries []query) {
	for _, begin := range slices.Sorted(maps.Keys(a.queries)) {
		queries = append(queries, a.queries[begin])
	}
	return append(queries, a.singleKeys()...)
}

// singleKeys returns queries for the keys in the read set that lie in none of its spans.
func (a *Attempt) singleKeys() (queries []query) {
	for _, key := range slices.Sorted(maps.Keys(a.reads.keys)) {
		if a.reads.spanAt(key) == nil {
			queries = append(queries, query{begin: key})
		}
	}
	return queries
}

// operations returns the operations of a write. The servers refuse a transaction that puts a key and deletes
// an interval around it. So the deletion of [a, z) beside a Put of m becomes those of [a, m) and [m\x00, z).
func (a *Attempt) operations(w *write) (ops []v3.Op) {
	if !w.isInterval() {
		return []v3.Op{w.op}
	}
	begin := w.first()
	for key := range a.writes.keys.within(w.Interval) {
		if begin < key {
			ops = append(ops, v3.OpDelete(begin, v3.WithRange(key)))
		}
		begin = successor(key)
	}
	if w.end == unbounded || begin < w.end {
		ops = append(ops, v3.OpDelete(begin, v3.WithRange(w.end)))
	}
	return ops
}

// linearizable returns an operation that makes a transaction without any other linearizable. A member
// compares keys without catching up first, unless the transaction reads (IsTxnSerializable in
// server/etcdserver/txn/txn.go). If there is no key to read, a nested transaction makes it an entry in the
// log.
func linearizable(cmps []v3.Cmp) v3.Op {
	if len(cmps) == 0 {
		return v3.OpTxn(nil, nil, nil)
	}
	return v3.OpGet(string(cmps[0].KeyBytes()))
}
