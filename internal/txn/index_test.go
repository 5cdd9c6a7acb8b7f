package txn

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// randomInterval returns an interval of the keys that numbered makes, which begins below n.
func randomInterval(rnd *rand.Rand, n, maxLength int) Interval {
	begin := rnd.IntN(n)
	if end := begin + 1 + rnd.IntN(maxLength); end < n {
		return Interval{numbered(begin), numbered(end)}
	}
	return from(numbered(begin))
}

func numbered(i int) string { return fmt.Sprintf("%06d", i) }

func TestIndex_BehavesLikeASortedSlice(t *testing.T) {
	const keys = 8 * maxBlock
	rnd := rand.New(rand.NewPCG(1, 0))
	var x index[string]
	var model []string
	blocks := 0
	for range 200 {
		for range 100 {
			key := numbered(rnd.IntN(keys))
			x.set(key, key)
			if i, found := slices.BinarySearch(model, key); !found {
				model = slices.Insert(model, i, key)
			}
		}
		if rnd.IntN(10) == 0 {
			iv := randomInterval(rnd, keys, keys/2)
			x.clear(iv)
			model = slices.DeleteFunc(model, iv.contains)
		}
		blocks = max(blocks, len(x.blocks))

		iv := randomInterval(rnd, keys, keys)
		want := slices.DeleteFunc(slices.Clone(model), func(key string) bool { return !iv.contains(key) })
		got := []string{}
		for key := range x.within(iv) {
			got = append(got, x.get(key))
		}
		require.Equal(t, want, got)
		require.Equal(t, len(want), x.count(iv))
	}
	require.Greater(t, blocks, 3)

	previous := ""
	for _, key := range model {
		got, _ := x.before(key)
		require.Equal(t, previous, got)
		previous = key
	}
}
