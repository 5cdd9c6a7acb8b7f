package main

import (
	"context"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// grace is how long releases may go on in the background, once the cluster is healed and all calls have returned.
const grace = 3 * time.Second

// leftovers counts the locks that nobody uses and that still have a key, by when their oldest key was created.
type leftovers struct {
	leftHeld  int // before the cluster was healed
	takenLate int // afterwards, by a request that the fault had kept back
}

// An inspector reads from a member that no event leaves broken.
type inspector struct {
	client *clientv3.Client
	healed int64 // the last revision before the cluster was healed
}

// newInspector has to be called just before the cluster is healed. Its client is closed when ctx ends.
func newInspector(ctx context.Context, c *cluster) (inspector, error) {
	client, err := c.admin(c.Endpoint(victim + 1))
	if err != nil {
		return inspector{}, err
	}
	context.AfterFunc(ctx, func() { client.Close() })
	resp, err := client.Get(ctx, "revision")
	if err != nil {
		return inspector{}, err
	}
	return inspector{client, resp.Header.Revision}, nil
}

// count counts the locks directly below the prefix.
func (in inspector) count(ctx context.Context, prefix string) (leftovers, error) {
	resp, err := in.client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
	if err != nil {
		return leftovers{}, err
	}
	var l leftovers
	seen := map[string]bool{}
	for _, kv := range resp.Kvs {
		name, _, _ := strings.Cut(string(kv.Key[len(prefix):]), "/")
		switch {
		case seen[name]:
		case kv.CreateRevision <= in.healed:
			l.leftHeld++
		default:
			l.takenLate++
		}
		seen[name] = true
	}
	return l, nil
}
