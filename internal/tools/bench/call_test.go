package bench

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// BenchmarkCall measures calls that one goroutine makes one after another.
func BenchmarkCall(b *testing.B) {
	c := startCluster(b, single)
	run := func(name string, prepare func(*testing.B, library, *clientv3.Client) operation) {
		b.Run("call="+name, func(b *testing.B) {
			alternate(b, c, 1, libraries, func(b *testing.B, lib library) operation {
				return prepare(b, lib, c.client(b))
			})
		})
	}
	run("open and close a session", func(_ *testing.B, lib library, client *clientv3.Client) operation {
		return func(int) error {
			s, err := lib.open(client)
			if err != nil {
				return err
			}
			return s.close()
		}
	})
	run("TryLock of a held lock", func(b *testing.B, lib library, client *clientv3.Client) operation {
		name := newName()
		require.NoError(b, lib.session(b, client).mutex(name).Lock(b.Context()))
		m := lib.session(b, client).mutex(name)
		return func(int) error {
			if err := m.TryLock(b.Context()); !errors.Is(err, lib.errLocked) {
				return fmt.Errorf("TryLock returned %v, want ErrLocked", err)
			}
			return nil
		}
	})
	run("STM that reads a key", func(_ *testing.B, lib library, client *clientv3.Client) operation {
		return func(int) error { return lib.transact(client, func(s stm) { s.Get("key") }) }
	})
	run("STM that updates a key", func(_ *testing.B, lib library, client *clientv3.Client) operation {
		return func(int) error { return lib.transact(client, increment) }
	})
}
