package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"example.com/etcd/concurrency/internal/retry"
)

// eviction is the result of -evict.
type eviction struct {
	Name     string `json:"name"`
	Revision int64  `json:"revision"` // of the deletion
	Evicted  holder `json:"evicted"`
}

// evict deletes the key of one holder. It does not revoke the lease, which may hold other locks.
func (c command) evict(ctx context.Context) error {
	name := c.names[0]
	m, err := c.lookUp(ctx, name)
	if err != nil {
		return err
	}
	if m.note != "" {
		return fmt.Errorf("nothing was evicted: -evict needs the exact name of a lock. %s", m.note)
	}
	h, err := newLock(m.queue, c.permits).holderWith(c.evictToken)
	if err != nil {
		return fmt.Errorf("nothing was evicted: %w", err)
	}
	return c.deleteKey(ctx, name, h)
}

// holderWith returns the holder that has the token. Keys of nested locks may have the same token.
func (l lock) holderWith(token int64) (holder, error) {
	name := printable(l.Name)
	keys := slices.DeleteFunc(slices.Clone(l.Keys), func(k key) bool { return k.Token != token })
	if i := slices.IndexFunc(keys, func(k key) bool { return k.State == owns }); i >= 0 {
		if size := keys[i].MinPermits; size > 0 {
			return holder{}, fmt.Errorf("token %d is only waiting if %s has fewer than %d permits; give its size with -permits",
				token, name, size)
		}
		return keys[i].holder(), nil
	}
	switch {
	case len(keys) == 0:
		return holder{}, fmt.Errorf("no key of %s has token %d; its holder may have released the lock", name, token)
	case keys[0].State == waits:
		return holder{}, fmt.Errorf("token %d is waiting for %s and does not hold it", token, name)
	case keys[0].Lock != "":
		return holder{}, fmt.Errorf("token %d belongs to the lock %s, not to %s", token, printable(keys[0].Lock), name)
	}
	return holder{}, fmt.Errorf("the key %s belongs to no lock and may be data; use etcdctl del", printable(keys[0].Key))
}

// deleteKey deletes the holder's key unless its token has changed. A session uses the same key again
// for its next Lock.
func (c command) deleteKey(ctx context.Context, name string, h holder) error {
	conn := retry.NewClient(c.etcd.Client)
	resp, err := conn.Write(ctx, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return conn.KV().Txn(ctx).
			If(clientv3.Compare(clientv3.CreateRevision(h.Key), "=", h.Token)).
			Then(clientv3.OpDelete(h.Key)).
			Commit()
	})
	if refused(err) {
		return fmt.Errorf("nothing was evicted: %w", err)
	}
	if err != nil {
		return fmt.Errorf("the eviction was not confirmed, and is safe to retry: %w", c.etcd.explain(err, c.timeout))
	}
	if !resp.Succeeded {
		return fmt.Errorf("nothing was evicted: token %d has just released %s", h.Token, printable(name))
	}
	text := fmt.Sprintf("Evicted token %d of session %v from %s. Its process may still be running.\n",
		h.Token, session{h.Lease, h.Value}, printable(name))
	return emit(c, eviction{name, resp.Header.Revision, h}, text)
}

// refused reports whether etcd has rejected a request for a reason that a retry does not change.
func refused(err error) bool {
	var etcdErr rpctypes.EtcdError
	final := []codes.Code{codes.PermissionDenied, codes.Unauthenticated, codes.InvalidArgument}
	return errors.As(err, &etcdErr) && slices.Contains(final, etcdErr.Code())
}
