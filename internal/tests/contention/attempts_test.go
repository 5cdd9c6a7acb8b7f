package contention

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
	"example.com/etcd/concurrency/internal/etcdtest/virtual"
	"example.com/etcd/concurrency/internal/tests/library"
)

// These tests are about WithMaxAttempts, which upstream lacks.

func TestAFewAttemptsSufficeWithinOneClient(t *testing.T) {
	testsize.Large(t)
	for _, r := range []row{
		with(), with(own(3)), with(work(15 * ms)), with(keys(allocator)), with(level(concurrency.RepeatableReads)),
	} {
		t.Run(r.String(), func(t *testing.T) {
			t.Parallel()
			virtual.Run(t, virtual.Options{Seed: *seed}, func(b *virtual.Bubble) {
				s := newService(b, r, library.Here, "limited")
				atOnce(burstSize, func(number int) {
					_, err := concurrency.NewSTM(s.conns[0], func(stm concurrency.STM) error {
						s.apply(stm, number)
						return nil
					}, concurrency.WithIsolation(r.level), concurrency.WithMaxAttempts(3))
					assert.NoError(b.T(), err)
				})
			})
		})
	}
}

// Each transaction writes the total, and a key that it shares with some of the others.
func TestAFewAttemptsSufficeInAnyOrderOfTheWrites(t *testing.T) {
	testsize.Large(t)
	for name, other := range map[string]func(number int) int{
		"own key":                func(number int) int { return number },
		"four tenants":           func(number int) int { return number % 4 },
		"one tenant, then other": func(number int) int { return 2 * number / burstSize },
		"second total":           func(int) int { return 0 },
	} {
		for order, totalFirst := range map[string]func(number int) bool{
			"total first":  func(int) bool { return true },
			"total last":   func(int) bool { return false },
			"either order": func(number int) bool { return number%3 == 0 },
		} {
			t.Run(name+"/"+order, func(t *testing.T) {
				t.Parallel()
				requireFewAttemptsSuffice(t, func(number int) []string {
					keys := []string{fmt.Sprint("other/", other(number)), "total"}
					if totalFirst(number) {
						slices.Reverse(keys)
					}
					return keys
				})
			})
		}
	}
}

// requireFewAttemptsSuffice plays bursts of transactions that increment their keys, in which all or some have few attempts.
func requireFewAttemptsSuffice(t *testing.T, keys func(number int) []string) {
	virtual.Run(t, virtual.Options{Seed: *seed}, func(b *virtual.Bubble) {
		for _, l := range []concurrency.Isolation{concurrency.SerializableSnapshot, concurrency.RepeatableReads} {
			for _, oneIn := range []int{1, 5} {
				name := fmt.Sprintf("%s, one in %d", levelNames[l], oneIn)
				s := newService(b, with(), library.Here, name)
				atOnce(burstSize, func(number int) {
					time.Sleep(time.Duration(number) * time.Microsecond) // fixes their order
					opts := []concurrency.STMOption{concurrency.WithIsolation(l)}
					for _, key := range keys(number) { // with a read for each, the function would outlast its turn
						opts = append(opts, concurrency.WithPrefetch(s.prefix+key))
					}
					if number%oneIn == 0 {
						opts = append(opts, concurrency.WithMaxAttempts(5))
					}

					_, err := concurrency.NewSTM(s.conns[0], func(stm concurrency.STM) error {
						for _, key := range keys(number) {
							s.increment(stm, key)
						}
						return nil
					}, opts...)
					assert.NoError(b.T(), err, name)
				})
			}
		}
	})
}
