package bench

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

func increment(s stm) { add(s, "counter") }

// add adds one to a key, and returns the sum.
func add(s stm, key string) string {
	n, _ := strconv.Atoi(s.Get(key)) // a missing key counts as 0
	sum := strconv.Itoa(n + 1)
	s.Put(key, sum)
	return sum
}

// transactions conflict over one key. Each gets a number of its own.
var transactions = map[string]func(s stm, number int64){
	"counter": func(s stm, _ int64) { increment(s) },
	// It takes an ID, and enters it in three indexes.
	"allocator": func(s stm, user int64) {
		id := add(s, "last")
		for _, index := range []string{"login", "address", "card"} {
			key := fmt.Sprint(index, "/", user)
			if s.Get(key) == "" {
				s.Put(key, id)
			}
		}
	},
	// It counts a request for one of 100 tenants, and for all of them.
	"quota": func(s stm, request int64) {
		add(s, fmt.Sprint("used/", request%100))
		add(s, "total")
	},
}

// BenchmarkTransactions lets 32 goroutines of one client run transactions, with and without conflicts.
func BenchmarkTransactions(b *testing.B) {
	goroutines := scaled(32)
	setups := map[string]Setup{single.Name: single, durable.Name: durable}
	each(b, "cluster", []string{single.Name, durable.Name}, func(b *testing.B, setup string) {
		c := startCluster(b, setups[setup])
		each(b, "rtt", nearAndFar, func(b *testing.B, rtt time.Duration) {
			each(b, "work", []string{"counter", "allocator", "quota"}, func(b *testing.B, work string) {
				compare(b, libraries, func(b *testing.B, lib library) {
					client := c.withRTT(rtt).client(b)
					var numbers atomic.Int64
					c.throughput(b, goroutines, func(int) error {
						number := numbers.Add(1)
						return lib.transact(client, func(s stm) { transactions[work](s, number) })
					})
				})
			})
			b.Run("work=disjoint", func(b *testing.B) { compareDisjoint(b, c.withRTT(rtt), goroutines) })
		})
	})
}

// compareDisjoint lets each goroutine increment a key of its own.
func compareDisjoint(b *testing.B, c cluster, goroutines int) {
	alternate(b, c, goroutines, libraries, func(b *testing.B, lib library) operation {
		client := c.client(b)
		return func(worker int) error {
			return lib.transact(client, func(s stm) { add(s, fmt.Sprint("counter/", worker)) })
		}
	})
}

// BenchmarkConflict lets 16 goroutines increment one key. The p99 shows whether any of them starves.
func BenchmarkConflict(b *testing.B) {
	c := startCluster(b, single)
	each(b, "rtt", nearAndFar, func(b *testing.B, rtt time.Duration) {
		each(b, "clients", []int{1, 16}, func(b *testing.B, n int) {
			compare(b, libraries, func(b *testing.B, lib library) {
				clients := make([]*clientv3.Client, n)
				for i := range clients {
					clients[i] = c.withRTT(rtt).client(b)
				}
				c.throughput(b, scaled(16), func(i int) error { return lib.transact(clients[i%n], increment) })
			})
		})
	})
}

// BenchmarkWriteSet shows whether the client's work is linear in the number of keys that a
// transaction writes. The transaction aborts, because etcd would reject one of that size.
func BenchmarkWriteSet(b *testing.B) {
	client := startCluster(b, single).client(b)
	abort := errors.New("abort")
	each(b, "keys", []int{1000, 10_000}, func(b *testing.B, n int) {
		b.Run("lib=here", func(b *testing.B) {
			for b.Loop() {
				_, err := concurrency.NewSTM(client, func(s concurrency.STM) error {
					for i := range n {
						s.Put(strconv.Itoa(i), "value")
					}
					return abort
				})
				require.ErrorIs(b, err, abort)
			}
		})
	})
}

// BenchmarkScalePaging reads a range in pages of 100 keys, with RangeN and with the plain client.
func BenchmarkScalePaging(b *testing.B) {
	const begin, end, page = "key/", "key0", 100
	each(b, "keys", []int{10_000, 100_000}, func(b *testing.B, n int) {
		c := startCluster(b, single)
		puts := make([]clientv3.Op, scaled(n))
		for i := range puts {
			puts[i] = clientv3.OpPut(fmt.Sprintf("%s%06d", begin, i), "value")
		}
		for chunk := range slices.Chunk(puts, 128) {
			_, err := c.admin.Txn(b.Context()).Then(chunk...).Commit()
			require.NoError(b, err)
		}
		b.Run("lib=Get", func(b *testing.B) {
			defer c.profile(b)()
			for b.Loop() {
				from := begin
				for range len(puts) / page {
					resp, err := c.admin.Get(b.Context(), from, clientv3.WithRange(end), clientv3.WithLimit(page))
					require.NoError(b, err)
					from = string(resp.Kvs[page-1].Key) + "\x00"
				}
			}
		})
		b.Run("lib=RangeN", func(b *testing.B) {
			defer c.profile(b)()
			for b.Loop() {
				_, err := concurrency.NewSTM(c.admin, func(s concurrency.STM) error {
					from := begin
					for range len(puts) / page {
						from = string(s.RangeN(from, end, page)[page-1].Key) + "\x00"
					}
					return nil
				})
				require.NoError(b, err)
			}
		})
	})
}
