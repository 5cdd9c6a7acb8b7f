package main

import (
	"context"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

// match is what an argument refers to.
type match struct {
	queue concurrency.Line
	below []concurrency.Line // if the argument is a prefix
	note  string             // empty if the argument is simply the name of the queue
}

// lookUp reads the lock called arg. Any text is a valid name, so that meaning comes first. But before
// an operator is told that the lock is free, lookUp checks whether arg is a prefix, a key, or
// similar to the name of another lock.
func (c command) lookUp(ctx context.Context, arg string) (match, error) {
	queue, err := c.inspect(ctx, arg)
	literal := match{queue: queue}
	if err != nil || len(queue.Participants) > 0 {
		return literal, err
	}
	reinterpret := c.asKey
	if strings.HasSuffix(arg, "/") {
		reinterpret = c.asPrefix
	}
	m, err := reinterpret(ctx, literal)
	if errors.Is(err, rpctypes.ErrPermissionDenied) { // the role may cover just this lock
		m, err = literal, nil
	}
	if err == nil && m.note == "" {
		m.note, err = c.suggest(ctx, arg)
	}
	return m, err
}

func (c command) inspect(ctx context.Context, name string) (concurrency.Line, error) {
	if c.evictToken != 0 { // an eviction does not show the time left on leases, which costs a request for each
		return concurrency.Inspect(ctx, c.etcd.Client, name)
	}
	return concurrency.Inspect(ctx, c.etcd.Client, name, concurrency.WithLeases())
}

// asPrefix looks for the lock without the trailing slash, and then for locks below it.
func (c command) asPrefix(ctx context.Context, m match) (match, error) {
	arg := m.queue.Name
	below, err := concurrency.InspectPrefix(ctx, c.etcd.Client, strings.TrimRight(arg, "/")+"/")
	if err != nil || len(below) == 0 {
		return m, err
	}
	if name := below[0].Name; strings.HasPrefix(arg, name) {
		m.note = fmt.Sprintf("No lock called %s is in use, but %s is.", printable(arg), printable(name))
		m.queue, err = c.inspect(ctx, name)
		return m, err
	}
	m.note = fmt.Sprintf("No lock called %s is in use, but locks below it are.", printable(arg))
	m.below = below
	return m, nil
}

// keySuffix matches the end of a key. The IDs that etcd chooses for leases are long, and so are hashes,
// which may be negative.
var keySuffix = regexp.MustCompile(`/(-?[0-9a-f]{12,16})(/[0-9a-f]{1,16})?$`)

// asKey looks for the lock to which a key belongs.
func (c command) asKey(ctx context.Context, m match) (match, error) {
	arg := m.queue.Name
	resp, err := c.etcd.Get(ctx, arg)
	if err != nil {
		return m, err
	}
	if len(resp.Kvs) == 0 {
		return c.asDeletedKey(ctx, m)
	}

	name, found := lockOfEntry(resp.Kvs[0])
	if !found {
		m.note = fmt.Sprintf("The key %s exists, but belongs to no lock. It may be a Barrier or data.", printable(arg))
		return m, nil
	}
	m.note = fmt.Sprintf("%s is the key with token %d of the lock %s.", printable(arg), resp.Kvs[0].CreateRevision, printable(name))
	m.queue, err = c.inspect(ctx, name)
	return m, err
}

// asDeletedKey guesses the lock of a key that doesn't exist. A key from a log may have been deleted since.
func (c command) asDeletedKey(ctx context.Context, m match) (match, error) {
	arg := m.queue.Name
	suffix := keySuffix.FindString(arg)
	if suffix == "" {
		return m, nil
	}

	leases := strings.Split(suffix[1:], "/") // the name may end with a hexadecimal ID, too
	for _, lease := range slices.Backward(leases) {
		name, found := lockOf(arg, lease)
		if !found {
			continue
		}
		inUse, err := c.seemsInUse(ctx, name)
		if err != nil {
			return m, err
		}
		if inUse {
			m.note = fmt.Sprintf("%s looks like a deleted key of the lock %s.", printable(arg), printable(name))
			m.queue, err = c.inspect(ctx, name)
			return m, err
		}
	}
	return m, nil
}

// lockOfEntry returns the lock in whose queue an existing key is.
func lockOfEntry(kv *mvccpb.KeyValue) (name string, found bool) {
	key, lease := string(kv.Key), leaseID(clientv3.LeaseID(kv.Lease))
	parent, last := path.Split(key)
	numbered := last != "" && strings.HasSuffix(parent, "/"+lease+"/")
	if kv.Lease == 0 || last != lease && !numbered {
		return "", false
	}
	return lockOf(key, lease)
}
