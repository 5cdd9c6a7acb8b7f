package bench

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency"
)

func numbered(i int) string { return fmt.Sprintf("%07d", i) }

// mixes are step i of n in transactions that are far too large.
var mixes = map[string]func(s concurrency.STM, i, n int){
	"Range+Put": func(s concurrency.STM, i, _ int) {
		s.Range(numbered(2*i), numbered(2*i+1))
		s.Put(numbered(2*i), "")
	},
	"RangeN+Del": func(s concurrency.STM, i, n int) {
		s.RangeN(numbered(0), numbered(n), 1)
		s.Del(numbered(i))
	},
	"DelRange+Put": func(s concurrency.STM, i, _ int) {
		s.DelRange(numbered(2*i), numbered(2*i+1))
		s.Put(numbered(2*i), "")
	},
	"overlaps": func(s concurrency.STM, i, n int) {
		s.DelRange(numbered(i), numbered(i+n))
	},
}

// BenchmarkOversize shows whether the time until a transaction is refused is linear in its size.
func BenchmarkOversize(b *testing.B) {
	client := startCluster(b, single).client(b)
	each(b, "mix", slices.Sorted(maps.Keys(mixes)), func(b *testing.B, mix string) {
		each(b, "steps", []int{1000, 10_000}, func(b *testing.B, n int) {
			b.Run("lib=here", func(b *testing.B) {
				n := max(scaled(n), 200)
				for b.Loop() {
					_, err := concurrency.NewSTM(client, func(s concurrency.STM) error {
						for i := n; i > 0; i-- { // backwards, which is the hard case for a sorted slice
							mixes[mix](s, i, n)
						}
						return nil
					})
					require.ErrorIs(b, err, rpctypes.ErrTooManyOps)
				}
			})
		})
	})
}
