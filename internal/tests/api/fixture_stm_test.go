package api_test

import (
	"context"
	"errors"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// levels lists the isolation levels with their properties.
var levels = []struct {
	name                             string
	level                            concurrency.Isolation
	snapshot, checkReads, checkBlind bool
}{
	{"SerializableSnapshot", concurrency.SerializableSnapshot, true, true, true},
	{"Serializable", concurrency.Serializable, true, true, false},
	{"RepeatableReads", concurrency.RepeatableReads, false, true, false},
	{"ReadCommitted", concurrency.ReadCommitted, false, false, false},
}

// stmFixture is a test of transactions. All of its keys begin with its name.
type stmFixture struct {
	name    string
	cluster *etcdtest.Cluster
	client  *clientv3.Client
	faults  *fault.Faults    // of client
	outside *clientv3.Client // another client, without faults
}

func newSTMFixture(tb testing.TB, c *etcdtest.Cluster) *stmFixture {
	tb.Helper()
	s := &stmFixture{name: prefix(tb), cluster: c, outside: c.Client(tb)}
	s.client, s.faults = intercepted(tb, c.Endpoints()...)
	return s
}

// virtualSTMTest runs a test in virtual time, for counts that depend on turns or audits.
func virtualSTMTest(t *testing.T, test func(t *testing.T, s *stmFixture)) {
	t.Helper()
	inVirtualTime(t, func(t *testing.T) {
		s := &stmFixture{name: prefix(t), outside: client(t)}
		s.client, s.faults = interceptedClient(t)
		test(t, s)
	})
}

// countingSTMTest runs a test that counts requests. It does so in virtual time, where no delay causes
// a hedge, unless ETCD_BINARY names a server.
func countingSTMTest(t *testing.T, test func(t *testing.T, s *stmFixture)) {
	t.Helper()
	if os.Getenv("ETCD_BINARY") == "" {
		virtualSTMTest(t, test)
	} else {
		test(t, newSTMFixture(t, server(t)))
	}
}

// key returns the full name of a key.
func (s *stmFixture) key(k string) string { return s.name + "/" + k }

// keys returns the full names of the keys 0 to n-1.
func (s *stmFixture) keys(n int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = s.key(strconv.Itoa(i))
	}
	return keys
}

// put writes pairs of keys and values with the outside client, in one transaction, and returns its revision.
func (s *stmFixture) put(tb testing.TB, pairs ...string) int64 {
	tb.Helper()
	var ops []clientv3.Op
	for pair := range slices.Chunk(pairs, 2) {
		ops = append(ops, clientv3.OpPut(s.key(pair[0]), pair[1]))
	}
	resp, err := s.outside.Txn(context.Background()).Then(ops...).Commit()
	require.NoError(tb, err)
	return resp.Header.Revision
}

// del deletes a key with the outside client.
func (s *stmFixture) del(tb testing.TB, k string) {
	tb.Helper()
	resp, err := s.outside.Delete(context.Background(), s.key(k))
	require.NoError(tb, err)
	require.EqualValues(tb, 1, resp.Deleted)
}

// kv returns a key from the store, or nil if it does not exist.
func (s *stmFixture) kv(tb testing.TB, k string) *mvccpb.KeyValue {
	tb.Helper()
	resp, err := s.outside.Get(context.Background(), s.key(k))
	require.NoError(tb, err)
	if len(resp.Kvs) == 0 {
		return nil
	}
	return resp.Kvs[0]
}

// value returns the value of a key in the store, or "" if the key does not exist.
func (s *stmFixture) value(tb testing.TB, k string) string {
	tb.Helper()
	return string(s.kv(tb, k).GetValue())
}

// shown returns each key, without the name of the fixture, and its value as "key=value".
func (s *stmFixture) shown(kvs []*mvccpb.KeyValue) (pairs []string) {
	for _, kv := range kvs {
		pairs = append(pairs, strings.TrimPrefix(string(kv.Key), s.key(""))+"="+string(kv.Value))
	}
	return pairs
}

// run runs apply as a transaction, which has to succeed, and returns the number of its attempts. The attempts are numbered
// from 1.
func (s *stmFixture) run(
	tb testing.TB, apply func(stm concurrency.STM, attempt int), opts ...concurrency.STMOption,
) (attempts int) {
	tb.Helper()
	resp, err := concurrency.NewSTM(s.client, func(stm concurrency.STM) error {
		attempts++
		apply(stm, attempts)
		return nil
	}, opts...)
	require.NoError(tb, err)
	require.True(tb, resp.Succeeded)
	return attempts
}

// interfere changes a key with the outside client.
func (s *stmFixture) interfere(tb testing.TB, k, how string) {
	tb.Helper()
	switch how {
	case "put":
		s.put(tb, k, "changed")
	case "same":
		s.put(tb, k, s.value(tb, k))
	case "del":
		s.del(tb, k)
	case "again":
		old := s.value(tb, k)
		s.del(tb, k)
		s.put(tb, k, old)
	case "other":
		s.put(tb, k+" other", "changed")
	}
}

// write returns the function of a transaction that writes the keys.
func write(keys []string) func(stm concurrency.STM) error {
	return func(stm concurrency.STM) error {
		for _, key := range keys {
			stm.Put(key, "v")
		}
		return nil
	}
}

var errOwn = errors.New("the function's own")
