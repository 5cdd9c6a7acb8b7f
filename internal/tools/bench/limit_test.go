package bench

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A batchShape is a way to take and release many free locks in two requests, with nothing but those requests.
type batchShape struct {
	name     string
	compares bool // a join requires that its queue is empty, and a release that the key has its create revision
}

func (s batchShape) String() string { return s.name }

// BenchmarkLimit measures how many free locks etcd can serve in full batches. Bare ones exclude nobody.
// One member without fsync gets four batches of 64 locks at a time. maintainers/benchmarks.txt has the results, which show
// what the comparisons of a safe lock cost.
func BenchmarkLimit(b *testing.B) {
	const requests, locksEach = 4, 64

	b.Run("locks=256", func(b *testing.B) {
		c := startCluster(b, single)
		shapes := []batchShape{{"bare", false}, {"compared", true}}
		alternate(b, c, requests, shapes, func(b *testing.B, s batchShape) operation {
			client := c.client(b)
			lease, err := client.Grant(b.Context(), 3600)
			require.NoError(b, err)
			return func(int) error { return s.cycle(b.Context(), client, lease.ID, locksEach) }
		})
	})
}

// cycle takes n locks in one request, and releases them in another.
func (s batchShape) cycle(ctx context.Context, kv clientv3.KV, lease clientv3.LeaseID, n int) error {
	var keys []string
	var free, owned []clientv3.Cmp
	var puts, deletions []clientv3.Op

	for range n {
		queue := newName() + "/"
		key := queue + "694d8b1c2f3a5e07"
		keys = append(keys, key)
		puts = append(puts, clientv3.OpPut(key, "", clientv3.WithLease(lease)))
		if s.compares {
			free = append(free, clientv3.Compare(clientv3.CreateRevision(queue), "=", 0).WithPrefix())
		}
	}
	joined, err := commitBatch(ctx, kv, free, puts)
	if err != nil {
		return err
	}

	for _, key := range keys {
		deletions = append(deletions, clientv3.OpDelete(key))
		if s.compares {
			owned = append(owned, clientv3.Compare(clientv3.CreateRevision(key), "=", joined))
		}
	}
	_, err = commitBatch(ctx, kv, owned, deletions)
	return err
}

func commitBatch(ctx context.Context, kv clientv3.KV, cmps []clientv3.Cmp, ops []clientv3.Op) (rev int64, err error) {
	resp, err := kv.Txn(ctx).If(cmps...).Then(ops...).Commit()
	if err != nil {
		return 0, err
	}
	if !resp.Succeeded {
		return 0, errors.New("a comparison of a batch is false")
	}
	return resp.Header.Revision, nil
}
