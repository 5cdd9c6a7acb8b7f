package txn

import (
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// A view is the store as the ranges of an attempt show it: what was read, with the writes laid over it.
//
// It follows from the read set and the write set. But to work it out for each range would take quadratic time in a
// function that alternates between ranges and writes, so each read and write updates it.
type view struct {
	visible index[*mvccpb.KeyValue] // the keys that exist, as far as the attempt knows
	settled region                  // where visible is complete, because it was read or deleted as a range
	stored  keySet                  // what the store has in that region, apart from deleted ranges

	// These keys are not visible even if the store has them.
	deleted keySet // with Del
	absent  keySet // when they were read by themselves, at an isolation level without a snapshot
}

// show sets the entry of a key, which is nil if it does not exist.
func (v *view) show(key string, kv *mvccpb.KeyValue) {
	if kv == nil {
		v.visible.delete(key)
	} else {
		v.visible.set(key, kv)
	}
}

func (v *view) apply(w *write) {
	switch {
	case w.isInterval():
		v.visible.clear(w.Interval)
		v.stored.clear(w.Interval)
		v.deleted.clear(w.Interval)
		v.settled.add(w.Interval)
	case w.deletes():
		v.show(w.begin, nil)
		v.deleted.set(w.begin, struct{}{})
	default:
		v.show(w.begin, w.entry())
		v.deleted.delete(w.begin)
	}
}

// needed returns how many keys the store must have shown in an interval so that n of them are sure to be visible.
// For both numbers, 0 means all.
func (v *view) needed(iv Interval, n int) int {
	if n == 0 {
		return 0
	}
	return n + v.deleted.count(iv) + v.absent.count(iv)
}

// first returns the first n visible keys of an interval, or all if n is 0.
func (v *view) first(iv Interval, n int) (kvs []*mvccpb.KeyValue) {
	for _, kv := range v.visible.within(iv) {
		kvs = append(kvs, kv)
		if len(kvs) == n {
			break
		}
	}
	return kvs
}

// settle adds a span of the read set to the view.
func (a *Attempt) settle(s span) {
	a.view.settled.add(s.Interval)
	for _, kv := range s.kvs {
		key := string(kv.Key)
		a.view.stored.set(key, struct{}{})
		if a.writes.to(key) == nil && !a.isPinned(key) {
			a.view.show(key, kv)
		}
	}
}

// isPinned reports whether a key was read by itself, at another revision than a range may be. It keeps that value.
func (a *Attempt) isPinned(key string) bool {
	_, read := a.reads.keys[key]
	return read && !a.options.Level.Snapshot
}

// pin adds those of the keys to the view that are pinned.
func (a *Attempt) pin(keys []string) {
	for _, key := range keys {
		if !a.isPinned(key) {
			continue
		}

		key = strings.Clone(key)
		kv := a.reads.keys[key]
		if kv == nil {
			a.view.absent.set(key, struct{}{})
		}
		if a.writes.to(key) == nil {
			a.view.show(key, kv)
		}
	}
}
