package txn

import (
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	v3 "go.etcd.io/etcd/client/v3"
)

// write is a Put or Del of one key, or the deletion of an interval.
type write struct {
	Interval
	value string
	op    v3.Op // of one key
	plain bool  // a Put without options
}

func (w *write) isInterval() bool { return w.end != "" }

func (w *write) deletes() bool { return w.isInterval() || w.op.IsDelete() }

// predictable reports whether the write alone says what becomes of the key. Options may keep its old value.
func (w *write) predictable() bool { return w.plain || w.deletes() }

// entry returns the key as the attempt has written it, nil if it was deleted.
func (w *write) entry() *mvccpb.KeyValue {
	if w.deletes() {
		return nil
	}
	return &mvccpb.KeyValue{Key: []byte(w.begin), Value: []byte(w.value)}
}

// A writeSet has the writes of an attempt. The zero value is empty.
type writeSet struct {
	// log is in the order in which the keys were first written. Until prune is called, it also has the writes
	// that the deletion of an interval has dropped.
	log []*write

	keys    index[*write] // the writes of single keys that count
	deleted region
}

func (s *writeSet) empty() bool { return len(s.log) == 0 }

func (s *writeSet) add(w *write) {
	if w.isInterval() {
		s.keys.clear(w.Interval)
		s.deleted.add(w.Interval)
		s.log = append(s.log, w)
		return
	}

	if earlier := s.keys.get(w.begin); earlier != nil {
		*earlier = *w // in its place, so that responses keep their order
		return
	}
	s.keys.set(w.begin, w)
	s.log = append(s.log, w)
}

// to returns a write that says what becomes of the key, or nil. A write of the key itself is newer than the
// deletions of intervals around it, because those drop earlier ones.
func (s *writeSet) to(key string) *write {
	if w := s.keys.get(key); w != nil {
		return w
	}
	if s.deleted.contains(key) {
		return &write{Interval: Interval{key, successor(key)}}
	}
	return nil
}

// prune removes the writes from the log that a later deletion of an interval covers. Deletions that merely overlap
// are valid in one transaction (checkIntervals in server/etcdserver/api/v3rpc/key.go), and each has its response.
func (s *writeSet) prune() {
	var kept []*write
	var later outermost
	for _, w := range slices.Backward(s.log) {
		switch {
		case w.isInterval() && !later.covers(w.Interval):
			later.add(w.Interval)
			kept = append(kept, w)
		case s.keys.get(w.begin) == w:
			kept = append(kept, w)
		}
	}

	slices.Reverse(kept)
	s.log = kept
}

// outermost are intervals of which none covers another. So one that begins later also ends later.
type outermost struct{ byBegin index[Interval] }

// covers reports whether a single one of them covers iv.
func (o *outermost) covers(iv Interval) bool {
	candidate, ok := o.byBegin.atOrBefore(iv.begin)
	return ok && candidate.covers(iv)
}

// add adds an interval that none of them covers.
func (o *outermost) add(iv Interval) {
	for {
		inner, ok := o.byBegin.first(iv)
		if !ok || !iv.covers(inner) {
			break
		}
		o.byBegin.delete(inner.begin)
	}
	o.byBegin.set(iv.begin, iv)
}
