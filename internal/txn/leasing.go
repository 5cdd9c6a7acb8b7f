package txn

import (
	"fmt"

	v3 "go.etcd.io/etcd/client/v3"
)

// uncached returns a query for the same keys that etcd's leasing KV leaves to the servers.
//
// That KV caches the single keys that it gets. It then answers with the revision at which it has cached a
// key, so the rest of a snapshot would be read from the past. And the late response to one Get replaces
// what a commit has written to the cache since (Add in client/v3/leasing/cache.go). It caches no range.
//
// Other wrappers get the key itself, because one that rewrites keys may not support ranges.
func (a *Attempt) uncached(q query) query {
	if a.leasing && q.end == "" && q.begin != "" {
		q.end = successor(q.begin)
	}
	return q
}

// isLeasing reports whether kv is etcd's leasing KV, whose type is not exported.
func isLeasing(kv v3.KV) bool { return fmt.Sprintf("%T", kv) == "*leasing.leasingKV" }
