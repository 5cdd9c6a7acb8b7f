package borrowed

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// However a key was read, the attempt goes on seeing it, and conflicts when it changes.
func playReads(t *testing.T, p *process) {
	check := func(name string, read func(concurrency.STM), opts ...concurrency.STMOption) {
		for _, level := range []concurrency.Isolation{concurrency.SerializableSnapshot, concurrency.RepeatableReads} {
			transact := func(afterRead func(concurrency.STM)) error {
				p.put(t, "key", "old")
				_, err := concurrency.NewSTM(p.client, func(stm concurrency.STM) error {
					read(stm)
					p.reuse()
					afterRead(stm)
					stm.Put("written", "")
					return nil
				}, append(opts, concurrency.WithIsolation(level), concurrency.WithMaxAttempts(1))...)
				return err
			}

			require.NoError(t, transact(func(stm concurrency.STM) {
				require.Equal(t, []string{"key=old"}, pairs(stm.Range("k", "l")), name)
			}), name)
			err := transact(func(concurrency.STM) { p.put(t, "key", "new") })
			require.ErrorIs(t, err, concurrency.ErrConflict, name)
			require.NotContains(t, err.Error(), string(garbage), name)
		}
	}

	check("Get", func(stm concurrency.STM) { stm.Get(p.lend("other"), p.lend("key")) })
	check("Rev", func(stm concurrency.STM) { stm.Rev(p.lend("key")) })
	check("Lookup", func(stm concurrency.STM) { stm.Lookup(p.lend("key")) })
	check("Entry", func(stm concurrency.STM) { overwriteEntries(stm.Entry(p.lend("key"))) })
	check("Range", func(stm concurrency.STM) { overwriteEntries(stm.Range(p.lend("k"), p.lend("l"))...) })
	check("RangeN", func(stm concurrency.STM) { overwriteEntries(stm.RangeN(p.lend("k"), p.lend("l"), 1)...) })

	keys := []string{p.lend("key")}
	prefetch, prefetchRange := concurrency.WithPrefetch(keys...), concurrency.WithPrefetchRange(p.lend("k"), p.lend("l"))
	p.reuse()
	clear(keys)
	check("WithPrefetch", func(concurrency.STM) {}, prefetch)
	check("WithPrefetchRange", func(concurrency.STM) {}, prefetchRange)
}

func playWrites(t *testing.T, p *process) {
	p.put(t, "b", "old")
	p.put(t, "c", "old")
	_, err := concurrency.NewSTM(p.client, func(stm concurrency.STM) error {
		stm.Put(p.lend("a"), p.lend("new"))
		stm.Del(p.lend("b"))
		stm.DelRange(p.lend("c"), p.lend("d"))
		p.reuse()

		require.Equal(t, "new", stm.Get("a"))
		require.Equal(t, []string{"a=new"}, pairs(stm.Range("a", "z")))
		return nil
	})
	require.NoError(t, err)
	require.Equal(t, []string{"a=new"}, p.stored(t, ""))
}

// Transactions that conflict pass what they know on to each other. Here each connection reuses its buffer for other
// accounts, so that a key that was kept would show one account's balance as another's.
func playTransfers(t *testing.T, p *process) {
	type transact func(context.Context, *clientv3.Client, func(concurrency.STM) error) (*clientv3.TxnResponse, error)
	var byDefault transact = func(_ context.Context, c *clientv3.Client, apply func(concurrency.STM) error) (*clientv3.TxnResponse, error) {
		return concurrency.NewSTM(c, apply)
	}

	// Go's small maps compare keys as long as these without their hash, and so find one that has changed.
	prefix := strings.Repeat("account/", 9)
	var balances [3]atomic.Int64
	connection := func(random *rand.Rand, transact transact) {
		buffers := [2][]byte{[]byte(prefix + "0"), []byte(prefix + "0")}
		for range 20 {
			accounts, amount := random.Perm(len(balances)), 1+random.IntN(1000)
			changes := [2]int{-amount, amount}
			for i, buffer := range buffers {
				buffer[len(prefix)] = '0' + byte(accounts[i])
				balances[accounts[i]].Add(int64(changes[i]))
			}

			resp, err := transact(t.Context(), p.client, func(stm concurrency.STM) error {
				for i, buffer := range buffers {
					key := unsafe.String(&buffer[0], len(buffer))
					balance, _ := strconv.Atoi(stm.Get(key))
					stm.Put(key, strconv.Itoa(balance+changes[i]))
				}
				return nil
			})
			if assert.NoError(t, err) {
				overwriteResponse(resp.Header)
			}
		}
	}

	var connections sync.WaitGroup
	//nolint:staticcheck // programs still call the deprecated functions
	for i, transact := range []transact{byDefault, byDefault, byDefault, byDefault, concurrency.NewSTMSerializable, concurrency.NewSTMRepeatable} {
		connections.Go(func() { connection(p.bubble.Rand(strconv.Itoa(i)), transact) })
	}
	connections.Wait()
	connection(p.bubble.Rand("alone"), concurrency.NewSTMReadCommitted) //nolint:staticcheck // likewise

	for i := range balances {
		assert.Contains(t, p.stored(t, prefix), fmt.Sprintf("%s%d=%d", prefix, i, balances[i].Load()))
	}
}

func playGuard(t *testing.T, p *process) {
	cmps := []clientv3.Cmp{clientv3.Compare(clientv3.Version("missing"), ">", 0)}
	guard := concurrency.WithGuard(cmps...)
	p.put(t, "present", "")
	copy(cmps[0].KeyBytes(), "present")
	cmps[0] = clientv3.Compare(clientv3.Version("missing"), "=", 0)

	_, err := concurrency.NewSTM(p.client, func(concurrency.STM) error { return nil }, guard)
	require.ErrorIs(t, err, concurrency.ErrGuardFailed)
}

func playAttemptHook(t *testing.T, p *process) {
	var keys []string
	trace := &concurrency.Trace{Attempt: func(a concurrency.Attempt) {
		keys = slices.Clone(a.Keys)
		clear(a.Keys)
	}}
	_, err := concurrency.NewSTM(p.client, func(stm concurrency.STM) error {
		stm.Put(p.lend("counter"), stm.Get(p.lend("counter")))
		p.put(t, "counter", "changed")
		return nil
	}, concurrency.WithSTMTrace(trace), concurrency.WithMaxAttempts(1))
	p.reuse()

	require.ErrorContains(t, err, "counter")
	require.Equal(t, []string{"counter"}, keys)
}
