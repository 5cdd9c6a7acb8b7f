package docs

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
)

// TestFormat compares the keys that the package writes with the table in docs/formats.md.
func TestFormat(t *testing.T) {
	client := etcdtest.New(t).Client(t)
	locks := concurrency.NewLocks(client, concurrency.WithIdentity("IDENTITY"))
	t.Cleanup(func() { require.NoError(t, locks.Close(context.Background())) })
	s, err := locks.Session(t.Context())
	require.NoError(t, err)
	acquire := func(name string, opts ...concurrency.LockOption) func(context.Context) error {
		return func(ctx context.Context) error {
			held, err := locks.Acquire(ctx, name, opts...)
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, held.Release(ctx)) })
			return nil
		}
	}
	campaign := func(ctx context.Context) error {
		return concurrency.NewElection(s, "Election.Campaign").Campaign(ctx, "VALUE")
	}
	barrier := concurrency.NewBarrier(client, "Barrier.HoldWith")
	holdWith := func(ctx context.Context) error { return barrier.HoldWith(ctx, s) }
	var table strings.Builder
	for _, row := range []struct {
		after string // also the name of the lock
		call  func(context.Context) error
	}{
		{"Locks.Acquire", acquire("Locks.Acquire")},
		{"Shared", acquire("Shared", concurrency.Shared())},
		{"Permits", acquire("Permits", concurrency.Permits(2))},
		{"Mutex.Lock", concurrency.NewMutex(s, "Mutex.Lock").Lock},
		{"LocalMutex.Lock", concurrency.NewLocalMutex(s, "LocalMutex.Lock").Lock},
		{"RWMutex.Lock", concurrency.NewRWMutex(s, "RWMutex.Lock").Lock},
		{"Election.Campaign", campaign},
		{"RWMutex.RLock", concurrency.NewRWMutex(s, "RWMutex.RLock").RLock},
		{"Semaphore.Acquire", concurrency.NewSemaphore(s, "Semaphore.Acquire", 2).Acquire},
		{"MultiMutex.Lock", concurrency.NewMultiMutex(s, "MultiMutex.Lock", "another").Lock},
		{"Barrier.Hold", concurrency.NewBarrier(client, "Barrier.Hold").Hold},
		{"Barrier.HoldWith", holdWith},
		{"DoubleBarrier.Enter", concurrency.NewDoubleBarrier(s, "DoubleBarrier.Enter", 1).Enter},
	} {
		require.NoError(t, row.call(t.Context()))
		kvs := etcdtest.Keys(t, client, row.after)
		require.NotEmpty(t, kvs)
		first := strconv.FormatInt(kvs[0].CreateRevision, 10) // the participant, if it is a double barrier
		for _, kv := range kvs {
			key := strings.Replace(string(kv.Key), row.after, "NAME", 1)
			key = strings.Replace(key, fmt.Sprintf("/%x", s.Lease()), "/LEASE", 1)
			key = regexp.MustCompile("LEASE/[0-9a-f]+$").ReplaceAllString(key, "LEASE/NUMBER")
			value := ""
			if len(kv.Value) > 0 {
				value = "`" + strings.Replace(string(kv.Value), first, "REVISION", 1) + "` "
			}
			if row.after == "Barrier.Hold" || key == "NAME/ready" {
				require.Zero(t, kv.Lease)
			} else {
				require.EqualValues(t, s.Lease(), kv.Lease)
			}
			fmt.Fprintf(&table, "| `%s` | `%s` | %s|\n", row.after, key, value)
		}
	}
	page, err := os.ReadFile("../../../docs/formats.md")
	require.NoError(t, err)
	_, documented, _ := strings.Cut(string(page), "|---|---|---|\n")
	documented, _, _ = strings.Cut(documented, "\n\n")
	require.Equal(t, documented+"\n", table.String())

	first, second := etcdtest.Keys(t, client, "MultiMutex.Lock/")[0], etcdtest.Keys(t, client, "another/")[0]
	require.Equal(t, strings.TrimPrefix(string(first.Key), "MultiMutex.Lock"), strings.TrimPrefix(string(second.Key), "another"))
	require.Equal(t, first.CreateRevision, second.CreateRevision)
}
