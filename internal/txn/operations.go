package txn

import (
	"fmt"
	"math"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	v3 "go.etcd.io/etcd/client/v3"
)

// Get adds the keys to the read set and returns the value of the first one. If the attempt has written that
// key, it returns what was written.
func (a *Attempt) Get(keys ...string) string {
	a.mustRun()
	if len(keys) == 0 {
		return ""
	}
	w := a.writes.to(keys[0])
	var kv *mvccpb.KeyValue
	if w == nil || len(keys) > 1 { // of several keys, also those that were written are read
		kv = a.fetch(keys...)
	}
	if w != nil {
		return w.value
	}
	return string(orZero(kv).Value)
}

// Rev adds the key to the read set and returns its mod revision in the store.
func (a *Attempt) Rev(key string) int64 {
	a.mustRun()
	return orZero(a.fetch(key)).ModRevision
}

// Lookup returns the value of a key and whether the key exists. It adds the key to the read set, unless the
// attempt has written it.
func (a *Attempt) Lookup(key string) (value string, found bool) {
	kv := a.entry(key)
	return string(orZero(kv).Value), kv != nil
}

// Entry is like Lookup and returns all that is stored with the key. The caller may change the entry.
func (a *Attempt) Entry(key string) *mvccpb.KeyValue {
	kv := a.entry(key)
	if kv == nil {
		return nil
	}
	return copies([]*mvccpb.KeyValue{kv})[0]
}

func (a *Attempt) entry(key string) *mvccpb.KeyValue {
	a.mustRun()
	if w := a.writes.to(key); w != nil {
		return w.entry()
	}
	return a.fetch(key)
}

// Range adds the interval to the read set and returns its keys. The caller may change the entries.
func (a *Attempt) Range(begin, end string) []*mvccpb.KeyValue {
	iv := NewInterval("Range", begin, end)
	a.mustRun()
	return copies(a.scan(iv, 0, 0))
}

// RangeN returns the first n keys of the interval, and adds the interval to the read set up to the last of
// them.
func (a *Attempt) RangeN(begin, end string, n int) []*mvccpb.KeyValue {
	iv := NewInterval("RangeN", begin, end)
	if n <= 0 {
		panic(fmt.Sprintf("concurrency: RangeN: n must be positive, got %d", n))
	}
	a.mustRun()
	return copies(a.scan(iv, min(n, math.MaxInt/2), 0)) // scan adds to n
}

// Put adds a write to the write set.
func (a *Attempt) Put(key, val string, opts ...v3.OpOption) {
	key, val = strings.Clone(key), strings.Clone(val)
	a.write(&write{begin: key, value: val, op: v3.OpPut(key, val, opts...), plain: len(opts) == 0})
}

// Del adds the deletion of a key to the write set.
func (a *Attempt) Del(key string) {
	a.write(&write{begin: strings.Clone(key), op: v3.OpDelete(key)})
}

// DelRange adds the deletion of an interval to the write set. Earlier writes to its keys are dropped.
func (a *Attempt) DelRange(begin, end string) {
	a.write(&write{Interval: NewInterval("DelRange", begin, end)})
}

func (a *Attempt) write(w *write) {
	a.mustRun()
	a.writes.add(w)
	a.view.apply(w)
}
