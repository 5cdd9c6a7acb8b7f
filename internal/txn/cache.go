package txn

import (
	"cmp"
	"iter"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// cache is a part of the store: some keys, and all keys of some intervals. It distinguishes a key that does
// not exist from one of which nothing is known:
//
//	keys    a: its entry, b: nil   b does not exist
//	spans   [q/, q5): q/1          q/2 does not exist
//	                               nothing is known of c and q7
//
// A key may be both in keys and in a span. The two may differ at isolation levels without a snapshot.
type cache struct {
	keys  map[string]*mvccpb.KeyValue // nil: the key does not exist
	spans index[*span]                // by their begin; disjoint
}

// span is all keys of an interval at one revision.
type span struct {
	Interval
	rev int64
	kvs []*mvccpb.KeyValue // sorted
}

func newCache() cache { return cache{keys: map[string]*mvccpb.KeyValue{}} }

// empty reports whether nothing is known. A span without keys is not nothing.
func (c *cache) empty() bool { return len(c.keys) == 0 && c.spans.empty() }

// get returns the entry of a key, which is nil if the key does not exist.
func (c *cache) get(key string) (kv *mvccpb.KeyValue, known bool) {
	// A key that was read by itself keeps its value when a later span has another one. The commit compares
	// with that value too, see all.
	if kv, known = c.keys[key]; known {
		return kv, true
	}
	s := c.spanAt(key)
	if s == nil {
		return nil, false
	}
	if i, found := search(s.kvs, key); found {
		kv = s.kvs[i]
	}
	return kv, true
}

// all yields every key that exists or was read by itself. If a key is both in keys and in a span, the entry
// from keys comes last.
func (c *cache) all() iter.Seq2[string, *mvccpb.KeyValue] {
	return func(yield func(string, *mvccpb.KeyValue) bool) {
		for _, s := range c.spans.all() {
			for _, kv := range s.kvs {
				if !yield(string(kv.Key), kv) {
					return
				}
			}
		}
		for key, kv := range c.keys {
			if !yield(key, kv) {
				return
			}
		}
	}
}

// spanAt returns the span that contains the key, or nil.
func (c *cache) spanAt(key string) *span {
	if s, ok := c.spans.atOrBefore(key); ok && s.contains(key) {
		return s
	}
	return nil
}

// spanEndingAt returns the span that directly precedes the key, or nil.
func (c *cache) spanEndingAt(key string) *span {
	if s, ok := c.spans.before(key); ok && s.end == key {
		return s
	}
	return nil
}

// add adds the response to a query at a revision.
func (c *cache) add(q query, rev int64, resp *pb.RangeResponse) {
	if q.end == "" {
		c.keys[q.begin] = nil
		if len(resp.Kvs) > 0 {
			c.keys[q.begin] = resp.Kvs[0]
		}
		return
	}
	s := span{q.Interval, rev, resp.Kvs}
	if n := len(resp.Kvs); resp.More && n > 0 {
		s.end = successor(string(resp.Kvs[n-1].Key)) // nothing is known beyond the last key of the page
	}
	c.insert(s)
}

// insert adds the parts of a span that are not known yet. What is known stays as it is:
//
//	known      [b, d)  [f, g)
//	inserted   [a, h)
//	added      [a, b)  [d, f)  [g, h)
func (c *cache) insert(s span) {
	for begin := s.begin; ; {
		if known := c.spanAt(begin); known != nil {
			begin = known.end
		} else {
			gap := Interval{begin, s.end}
			if next, ok := c.spans.first(gap); ok {
				gap.end = next.begin
			}
			c.fill(s.cut(gap))
			begin = gap.end
		}
		if begin == unbounded || s.end != unbounded && s.end <= begin {
			return
		}
	}
}

// fill adds a span that overlaps no other. It joins the one before it if they are adjacent and of one revision.
// So the commit needs one comparison for a long range that was read page by page.
func (c *cache) fill(s span) {
	if before := c.spanEndingAt(s.begin); before != nil && before.rev == s.rev {
		before.kvs, before.end = append(before.kvs, s.kvs...), s.end
		return
	}
	s.kvs = slices.Clip(s.kvs) // the answer's own slice must not be appended to
	c.spans.set(s.begin, &s)
}

// cut returns the part of the span that lies in an interval. It shares the slice of the span.
func (s span) cut(iv Interval) span {
	s.begin, s.end = max(s.begin, iv.begin), minEnd(s.end, iv.end)
	first, _ := search(s.kvs, s.begin)
	s.kvs = s.kvs[first:]
	if s.end != unbounded {
		n, _ := search(s.kvs, s.end)
		s.kvs = s.kvs[:n]
	}
	return s
}

// head returns the part of the span that ends with its n-th key, or all of it if n is 0.
func (s span) head(n int) span {
	if n > 0 && n < len(s.kvs) {
		s.kvs = s.kvs[:n]
		s.end = successor(string(s.kvs[n-1].Key))
	}
	return s
}

// search returns the index of the key, or the index at which it would be inserted.
func search(kvs []*mvccpb.KeyValue, key string) (i int, found bool) {
	return slices.BinarySearchFunc(kvs, key, func(kv *mvccpb.KeyValue, key string) int {
		return cmp.Compare(string(kv.Key), key)
	})
}

// differences returns the keys of which both caches know different versions. Keys may occur twice.
func differences(x, y *cache) (keys []string) {
	// A key that was created is only among all of the newer cache, and a deleted one among all of the older.
	for _, pair := range [][2]*cache{{x, y}, {y, x}} {
		for key, kv := range pair[0].all() {
			other, known := pair[1].get(key)
			if known && orZero(other).ModRevision != orZero(kv).ModRevision { // 0 if the key does not exist
				keys = append(keys, key)
			}
		}
	}
	return keys
}

// copies returns copies of entries, which the caller may change. The entries themselves are shared with later
// attempts and with other transactions.
func copies(kvs []*mvccpb.KeyValue) []*mvccpb.KeyValue {
	size := 0
	for _, kv := range kvs {
		size += len(kv.Key) + len(kv.Value)
	}
	copied, buf := make([]*mvccpb.KeyValue, len(kvs)), make([]byte, 0, size)
	clone := func(b []byte) []byte {
		if len(b) == 0 {
			return nil
		}
		buf = append(buf, b...)
		return buf[len(buf)-len(b) : len(buf) : len(buf)]
	}
	for i, kv := range kvs {
		copied[i] = &mvccpb.KeyValue{
			Key: clone(kv.Key), Value: clone(kv.Value), Lease: kv.Lease,
			CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version,
		}
	}
	return copied
}

// orZero returns kv, or an empty entry if kv is nil. Entries have no getters before api/v3 3.7.
func orZero(kv *mvccpb.KeyValue) *mvccpb.KeyValue {
	if kv == nil {
		return &mvccpb.KeyValue{}
	}
	return kv
}
