package txn

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Random spans of a store are inserted. These hold:
//
//  1. The same keys are known as in a simple set.
//  2. What was inserted first stays, with its revision.
//  3. Spans are sorted and disjoint, and none is empty.
func TestCache(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rnd := rand.New(rand.NewPCG(seed, 0))
	name := func(i int) string { return string(rune('b' + i)) }
	const names = 12
	for range 2000 {
		f := newCache()
		inserted := map[string]int64{} // the revision at which a key was inserted
		for range rnd.IntN(8) {
			from, rev := rnd.IntN(names), int64(1+rnd.IntN(2))
			to := from + 1 + rnd.IntN(names-from)
			iv := Interval{name(from), name(to)}
			if to == names {
				iv.end = unbounded
			}
			if from == 0 && rnd.IntN(2) == 0 {
				iv.begin = ""
			}
			var kvs []*mvccpb.KeyValue
			for i := from; i < to; i++ {
				if i%2 == 0 {
					kvs = append(kvs, &mvccpb.KeyValue{Key: []byte(name(i)), ModRevision: rev})
				}
			}
			f.insert(span{iv, rev, kvs})
			for _, key := range append([]string{"a", "~"}, letters(name, names)...) {
				if _, known := inserted[key]; !known && iv.contains(key) {
					inserted[key] = rev
				}
			}
			checkSpans(t, &f)
		}
		for _, key := range append([]string{"a", "~"}, letters(name, names)...) {
			kv, known := f.get(key)
			rev, want := inserted[key]
			require.Equal(t, want, known, key)
			if known {
				require.Equal(t, rev, f.spanAt(key).rev, key)
			}
			exists := known && key != "a" && key != "~" && len(key) == 1 && (key[0]-'b')%2 == 0
			require.Equal(t, exists, kv != nil, key)
			if exists {
				require.Equal(t, rev, kv.ModRevision)
			}
		}
	}
}

// letters are the names, and one between each two.
func letters(name func(int) string, n int) (keys []string) {
	for i := range n {
		keys = append(keys, name(i), name(i)+"m")
	}
	return keys
}

func checkSpans(t *testing.T, f *cache) {
	var before *span
	for _, s := range f.spans.all() {
		require.True(t, s.end == unbounded || s.begin < s.end)
		require.True(t, slices.IsSortedFunc(s.kvs, func(x, y *mvccpb.KeyValue) int {
			return slices.Compare(x.Key, y.Key)
		}))
		for _, kv := range s.kvs {
			require.True(t, s.contains(string(kv.Key)))
		}
		if before != nil {
			require.NotEqual(t, unbounded, before.end)
			require.LessOrEqual(t, before.end, s.begin)
		}
		before = s
	}
}
