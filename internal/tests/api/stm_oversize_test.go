package api_test

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"example.com/etcd/concurrency"
)

// It counts the bytes that the process allocates, so it is not parallel. BenchmarkOversize measures the time.
func TestSTM_AnOversizedTransactionTakesLinearMemory(t *testing.T) {
	for name, step := range map[string]func(stm concurrency.STM, key func(int) string, i, n int){
		"writes and the head of their range": func(stm concurrency.STM, key func(int) string, i, n int) {
			stm.Put(key(i), "")
			stm.RangeN(key(0), key(n), 1)
		},
		"deletions of ranges and writes": func(stm concurrency.STM, key func(int) string, i, _ int) {
			stm.DelRange(key(i), key(i+1))
			stm.Put(key(i), "")
		},
		"overlapping deletions around writes": func(stm concurrency.STM, key func(int) string, i, n int) {
			if i < n/2 {
				stm.DelRange(key(i), key(i+n))
			} else {
				stm.Put(key(i), "")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtualSTMTest(t, func(t *testing.T, s *stmFixture) {
				const steps, bytesPerStep = 2000, 16 << 10
				key := func(i int) string { return s.key(fmt.Sprintf("%05d", i)) }

				var before, after runtime.MemStats
				runtime.ReadMemStats(&before)
				_, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
					for i := range steps {
						step(stm, key, i, steps)
					}
					return nil
				})
				runtime.ReadMemStats(&after)

				require.ErrorIs(t, err, rpctypes.ErrTooManyOps)
				require.Less(t, int(after.TotalAlloc-before.TotalAlloc)/steps, bytesPerStep)
			})
		})
	}
}
