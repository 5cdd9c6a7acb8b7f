package api_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	upstream "go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/leasing"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// withLeasing installs etcd's leasing KV, which keeps its own keys below space.
func withLeasing(t *testing.T, c *clientv3.Client, space string) *clientv3.Client {
	kv, stop, err := leasing.NewKV(c, space, upstream.WithLease(granted(t, client(t), 600)))
	require.NoError(t, err)
	t.Cleanup(stop)
	c.KV = kv
	return c
}

// readEach reads the keys in one transaction, one after the other.
func readEach(t *testing.T, c *clientv3.Client, keys ...string) (values []string) {
	_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
		values = nil
		for _, key := range keys {
			values = append(values, stm.Get(key))
		}
		return nil
	})
	require.NoError(t, err)
	return values
}

func TestLeasingKV_SnapshotIsNotAsOldAsTheCache(t *testing.T) {
	t.Parallel()
	c, cached, other := withLeasing(t, client(t), prefix(t)+"/"), prefix(t)+"a", prefix(t)+"b"
	_, err := c.Get(t.Context(), cached)
	require.NoError(t, err)
	_, err = c.Put(t.Context(), other, "new")
	require.NoError(t, err)
	require.Equal(t, []string{"", "new"}, readEach(t, c, cached, other))
}

func TestLeasingKV_LateReadUndoesNoCommit(t *testing.T) {
	t.Parallel()
	c, key := client(t), prefix(t)+"a"
	faults := fault.Wrap(c)
	withLeasing(t, c, prefix(t)+"/")
	committed := false
	commit := func(error) {
		if committed {
			return
		}
		committed = true
		_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
			stm.Put(key, stm.Get(key)+"new")
			return nil
		})
		require.NoError(t, err)
	}
	// The leasing KV reads with a Txn if it is going to cache the key, and otherwise with Do.
	faults.After(fault.Txn, 1, commit)
	faults.After(fault.Do, 1, commit)
	require.Equal(t, []string{""}, readEach(t, c, key))
	require.True(t, committed)
	require.Equal(t, []string{"new"}, readEach(t, c, key))
}
