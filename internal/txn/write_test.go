package txn

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWriteSet_ADeletionDropsThoseThatItCovers(t *testing.T) {
	const keys = 20
	rnd := rand.New(rand.NewPCG(1, 0))
	for range 1000 {
		var s writeSet
		var want []*write
		for range 8 {
			w := &write{Interval: randomInterval(rnd, keys, 6)}
			s.add(w)
			want = slices.DeleteFunc(want, func(earlier *write) bool { return w.covers(earlier.Interval) })
			want = append(want, w)
		}

		s.prune()
		require.Equal(t, want, s.log)
		for i := range keys {
			deleted := slices.ContainsFunc(want, func(w *write) bool { return w.contains(numbered(i)) })
			require.Equal(t, deleted, s.to(numbered(i)) != nil)
		}
	}
}
