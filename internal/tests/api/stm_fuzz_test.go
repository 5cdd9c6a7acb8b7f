package api_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/fault"
)

// FuzzSTM runs random transactions on a real server and on a model of the store, with writes from outside
// during their attempts. These properties hold:
//
//  1. At levels with a snapshot, an attempt reads the state of the store at one moment: that of its first read or,
//     after a conflict, that of the conflict. At the other levels each key is as it was when it was read first.
//  2. Get, Lookup, Entry and ranges return what the attempt has written. Rev never does.
//  3. An attempt conflicts exactly when its level says so: if a key that it has read has changed, if one was created,
//     changed or deleted in a range that it has read or, at SerializableSnapshot, if a key that it only writes was put.
//  4. After a commit the store holds what it held before and what was written, at the revision of the response.
//  5. The response has one answer for each key written, in the order in which they were first written. That of a
//     read-only transaction has the revision of its first read, or of its last at ReadCommitted.
//  6. If a function returns an error, NewSTM returns it, and nothing is written.
//  7. A transaction costs one call for each Get or Rev of a key that is not known, one for each unknown part of a range,
//     and one for each commit. After a conflict, all keys are known that were read before.
//
// The input is a [program]. Every input is valid. The server is the test's own, so that revisions are
// predictable.
func FuzzSTM(f *testing.F) {
	cluster := etcdtest.New(f)
	outside := cluster.Client(f)
	client, faults := intercepted(f, cluster.Endpoints()...)
	f.Add([]byte{3, 1, 11, 3, 3, 8, 171, 224})      // reads a key, deletes a range around it, and reads a range
	f.Add([]byte{3, 1, 11, 0x13, 4, 8, 13, 224, 8}) // reads a key that then changes, a range around it, and the key again
	random := rand.New(rand.NewPCG(1, 0))
	for range 10 {
		input := make([]byte, 300)
		for i := range input {
			input[i] = byte(random.Uint32())
		}
		f.Add(input)
	}
	var runs atomic.Int64
	f.Fuzz(func(t *testing.T, input []byte) {
		m := &model{
			prefix: fmt.Sprintf("%d/", runs.Add(1)), state: map[string]entry{},
			client: client, outside: outside, faults: faults,
		}
		m.begin(t)
		for p := program(input[:min(len(input), 300)]); len(p) > 0; {
			m.transaction(t, p.next())
			m.compare(t)
		}
	})
}

// program is the bytes of one input, from which transactions are taken:
//
//	header  bits 0-1: level, 2: prefetch key 0 and 1, 3: return an error,
//	        4-7: in how many attempts the outside interferes
//	length  of the steps to come, modulo 8
//	step    bits 0-2: what, 3-4: key, 5-6: another key, 7: of a range, from the one key to
//	        the other, or to the same if that comes before
//
// Bytes that are missing are zero.
type program []byte

func (p *program) byte() (b byte) {
	if len(*p) > 0 {
		b, *p = (*p)[0], (*p)[1:]
	}
	return b
}

// transaction is what one call of NewSTM is to do.
type transaction struct {
	level      int // index in levels
	prefetch   []string
	fails      bool
	interferes int // attempts
	steps      []step
}

type step struct {
	what       what
	ranged     bool
	key, other string
}

// last is the last key of the range.
func (s step) last() string { return max(s.key, s.other) }

// what a step does. Those from interferePut on are done from outside.
type what byte

const (
	get what = iota
	rev
	getBoth
	put
	del
	interferePut
	interfereDel
	interfereBoth // puts both keys, in one revision
)

func (p *program) next() transaction {
	header := p.byte()
	tx := transaction{level: int(header & 3), fails: header&8 != 0, interferes: int(header >> 4)}
	if header&4 != 0 {
		tx.prefetch = []string{"0", "1"}
	}
	for range p.byte() % 8 {
		b := p.byte()
		tx.steps = append(tx.steps, step{what(b & 7), b&128 != 0, fmt.Sprint(b >> 3 & 3), fmt.Sprint(b >> 5 & 3)})
	}
	return tx
}

// entry is a key in the model. The zero entry is a key that does not exist.
type entry struct {
	value string
	rev   int64 // of the last modification
}

// model is the part of the store under prefix, and the revision of all of it.
type model struct {
	prefix          string
	state           map[string]entry
	rev             int64
	writes          int // makes every value another
	client, outside *clientv3.Client
	faults          *fault.Faults
}

// begin learns the revision at which the program starts.
func (m *model) begin(t *testing.T) {
	resp, err := m.outside.Get(context.Background(), m.prefix)
	require.NoError(t, err)
	m.rev = resp.Header.Revision
}

// key is the key's name in the store.
func (m *model) key(k string) string { return m.prefix + k }

func (m *model) names(ks []string) []string {
	names := make([]string, len(ks))
	for i, k := range ks {
		names[i] = m.key(k)
	}
	return names
}

func (m *model) value() string {
	m.writes++
	return fmt.Sprintf("value %d", m.writes)
}

// apply carries out writes, of which empty values are deletions, in one revision.
func (m *model) apply(writes []entryOf) {
	changed := slices.ContainsFunc(writes, func(w entryOf) bool {
		return w.value != "" || m.state[w.key] != entry{}
	})
	if changed {
		m.rev++
	}
	for _, w := range writes {
		if w.value == "" {
			delete(m.state, w.key)
		} else {
			m.state[w.key] = entry{w.value, m.rev}
		}
	}
}

// entryOf is a write: a key and its new value, "" for none.
type entryOf struct {
	key, value string
	last       string // of a range that is deleted; "" for one key
}

// has reports whether the write is one of a key.
func (w entryOf) has(key string) bool { return w.key <= key && key <= max(w.key, w.last) }

// compare checks that the store is what the model says (property 4).
func (m *model) compare(t *testing.T) {
	t.Helper()
	resp, err := m.outside.Get(context.Background(), m.prefix, clientv3.WithPrefix())
	require.NoError(t, err)
	got := map[string]entry{}
	for _, kv := range resp.Kvs {
		got[string(kv.Key[len(m.prefix):])] = entry{string(kv.Value), kv.ModRevision}
	}
	require.Equal(t, m.state, got)
	require.Equal(t, m.rev, resp.Header.Revision)
}

// run is one attempt, as the model has it. What it knows of a snapshot is carried into the next attempt.
type run struct {
	*model
	tx    transaction
	reads map[string]entry
	wrote []entryOf // in the order of the first writing

	pin    map[string]entry // the snapshot; nil: nothing was read yet
	pinRev int64
	known  map[string]entry // what the conflict's answer held
	calls  *int

	ranges ranges
	single map[string]bool // keys that were read by themselves
}

// transaction runs one on the store and on the model, step by step.
func (m *model) transaction(t *testing.T, tx transaction) {
	calls, attempts := 0, 0
	var r *run
	m.faults.Reset()
	resp, err := concurrency.NewSTM(m.client, func(stm concurrency.STM) error {
		if attempts++; attempts > 1 {
			r.conflict(t)
		}
		last := r
		r = &run{model: m, tx: tx, reads: map[string]entry{}, single: map[string]bool{}, calls: &calls}
		if last != nil {
			r.pin, r.pinRev, r.known = last.pin, last.pinRev, last.known
			r.ranges.known = last.ranges.known
		}
		r.fetch(tx.prefetch)
		for _, s := range tx.steps {
			r.step(t, stm, s, attempts <= tx.interferes)
		}
		if tx.fails {
			return errOwn
		}
		return nil
	}, concurrency.WithIsolation(levels[tx.level].level), concurrency.WithPrefetch(m.names(tx.prefetch)...))
	if tx.fails {
		require.Same(t, errOwn, err)
		require.Nil(t, resp)
		require.Equal(t, 1, attempts)
	} else {
		require.NoError(t, err)
		r.commit(t, resp)
	}
	require.Equal(t, calls, m.faults.KV(), "calls: %v", m.faults)
}

// step does one thing on both.
func (r *run) step(t *testing.T, stm concurrency.STM, s step, interfere bool) {
	if s.ranged && s.what < interferePut {
		r.rangeStep(t, stm, s)
		return
	}
	switch s.what {
	case get:
		require.Equal(t, r.get(s.key), stm.Get(r.key(s.key)))
	case rev:
		r.fetch([]string{s.key})
		require.Equal(t, r.reads[s.key].rev, stm.Rev(r.key(s.key)))
	case getBoth:
		require.Equal(t, r.get(s.key, s.other), stm.Get(r.key(s.key), r.key(s.other)))
	case put:
		value := r.value()
		r.write(entryOf{key: s.key, value: value})
		stm.Put(r.key(s.key), value)
	case del:
		r.write(entryOf{key: s.key})
		stm.Del(r.key(s.key))
	default:
		if interfere {
			r.interfere(t, s)
		}
	}
}

// interfere writes from outside.
func (r *run) interfere(t *testing.T, s step) {
	writes := []entryOf{{key: s.key}}
	if s.what != interfereDel {
		writes[0].value = r.value()
	}
	if s.what == interfereBoth && s.other != s.key {
		writes = append(writes, entryOf{key: s.other, value: r.value()})
	}
	ops := make([]clientv3.Op, len(writes))
	for i, w := range writes {
		if w.value == "" {
			ops[i] = clientv3.OpDelete(r.key(w.key))
		} else {
			ops[i] = clientv3.OpPut(r.key(w.key), w.value)
		}
	}
	_, err := r.outside.Txn(context.Background()).Then(ops...).Commit()
	require.NoError(t, err)
	r.apply(writes)
}

func (r *run) get(keys ...string) string {
	w := r.written(keys[0])
	if w < 0 || len(keys) > 1 {
		r.fetch(keys)
	}
	if w >= 0 {
		return r.wrote[w].value
	}
	return r.reads[keys[0]].value
}

// written is the index of the write that counts for a key: its own, or that of a range.
func (r *run) written(key string) int {
	if i := slices.IndexFunc(r.wrote, func(w entryOf) bool { return w.key == key && w.last == "" }); i >= 0 {
		return i
	}
	return slices.IndexFunc(r.wrote, func(w entryOf) bool { return w.last != "" && w.has(key) })
}

func (r *run) write(w entryOf) {
	if i := r.written(w.key); i >= 0 && r.wrote[i].last == "" {
		r.wrote[i] = w
	} else {
		r.wrote = append(r.wrote, w)
	}
}

// fetch is where reads come from (properties 1 and 7).
func (r *run) fetch(keys []string) {
	call := false
	for _, key := range keys {
		if _, ok := r.reads[key]; ok {
			continue
		}
		r.single[key] = true
		if e, ok := r.known[key]; ok {
			r.reads[key] = e
			continue
		}
		if r.ranges.known[slot(key)] {
			r.reads[key] = r.pin[key]
			continue
		}
		if r.pin == nil || !levels[r.tx.level].snapshot {
			r.pin, r.pinRev = maps.Clone(r.state), r.rev
		}
		call = true
		r.reads[key] = r.state[key]
		if levels[r.tx.level].snapshot {
			r.reads[key] = r.pin[key]
		}
	}
	if call {
		*r.calls++
	}
}

// conflicts says whether the commit is refused (property 3).
func (r *run) conflicts() bool {
	for key, e := range r.reads {
		if levels[r.tx.level].checkReads && r.state[key].rev != e.rev {
			return true
		}
	}
	for _, w := range r.wrote {
		if r.nothing() || !levels[r.tx.level].checkBlind {
			continue
		}
		for key, e := range r.state {
			if _, read := r.reads[key]; w.has(key) && (!read || w.last != "") && e.rev > r.pinRev {
				return true
			}
		}
	}
	return false
}

// conflict checks that the attempt that has ended had to, and leaves what the next one starts with.
func (r *run) conflict(t *testing.T) {
	require.True(t, r.conflicts(), "another attempt for nothing")
	*r.calls++
	r.pin, r.known = nil, nil
	if levels[r.tx.level].snapshot {
		r.pin, r.pinRev, r.known = maps.Clone(r.state), r.rev, map[string]entry{}
		for key := range r.reads {
			if !r.ranges.read[slot(key)] {
				r.known[key] = r.state[key]
			}
		}
		r.ranges.carry(r.state)
	}
}

// commit checks the response and carries out the writes (properties 4 and 5).
func (r *run) commit(t *testing.T, resp *clientv3.TxnResponse) {
	require.True(t, resp.Succeeded)
	writes := r.spelled()
	require.Len(t, resp.Responses, len(writes))
	if l := levels[r.tx.level]; len(r.wrote) == 0 && !r.nothing() && (l.snapshot || !l.checkReads) {
		require.Equal(t, r.pinRev, resp.Header.Revision)
		return
	}
	require.False(t, r.conflicts(), "a conflict was missed")
	*r.calls++
	r.apply(r.effects())
	require.Equal(t, r.rev, resp.Header.Revision)
	for i, w := range writes {
		answer := resp.Responses[i]
		require.Equal(t, w.value == "", answer.GetResponseDeleteRange() != nil)
		require.Equal(t, w.value != "", answer.GetResponsePut() != nil)
	}
}

// For ranges, the model divides the store into slots: one for each of the four keys, and one for what lies
// between it and the next.

const slots = 8

// slot is that of a key.
func slot(key string) int {
	i, _ := strconv.Atoi(key)
	return 2 * i
}

// keyAt is the key of a slot, false if it is one between keys.
func keyAt(slot int) (key string, ok bool) { return strconv.Itoa(slot / 2), slot%2 == 0 }

// ranges are what an attempt has read in ranges.
type ranges struct {
	read  [slots]bool
	shown [slots]bool     // those that were read and held a key then
	asked map[int]request // by the first slot
	known [slots]bool     // by the conflict's answer
}

// request is a range up to before a slot, of so many keys at most, any number if that is 0.
type request struct{ end, limit int }

// rangeStep does one thing with a range on both.
func (r *run) rangeStep(t *testing.T, stm concurrency.STM, s step) {
	begin, end := r.key(s.key), r.key(s.last())+"\x00"
	switch s.what {
	case get:
		r.requireShown(t, r.scan(s.key, s.last(), 0), stm.Range(begin, end))
	case rev:
		r.requireShown(t, r.scan(s.key, s.last(), 1), stm.RangeN(begin, end, 1))
	case getBoth:
		value, found := stm.Lookup(r.key(s.key))
		want := r.get(s.key)
		require.Equal(t, want, value)
		require.Equal(t, want != "", found)
	case put:
		gone := entryOf{key: s.key, last: s.last()}
		r.wrote = slices.DeleteFunc(r.wrote, func(w entryOf) bool {
			return gone.has(w.key) && gone.has(max(w.key, w.last))
		})
		r.wrote = append(r.wrote, gone)
		stm.DelRange(begin, end)
	case del:
		kv := stm.Entry(r.key(s.key))
		require.Equal(t, r.get(s.key), string(kv.GetValue()))
		if r.written(s.key) < 0 {
			require.Equal(t, r.reads[s.key].rev, kv.GetModRevision())
		} else {
			require.Zero(t, kv.GetModRevision())
		}
	}
}

func (r *run) requireShown(t *testing.T, want []entryOf, got []*mvccpb.KeyValue) {
	var shown []entryOf
	for _, kv := range got {
		shown = append(shown, entryOf{key: string(kv.Key[len(r.prefix):]), value: string(kv.Value)})
	}
	require.Equal(t, want, shown)
}

// nothing reports whether the attempt has read nothing.
func (r *run) nothing() bool { return len(r.reads) == 0 && !slices.Contains(r.ranges.read[:], true) }

// cleared reports whether the attempt has deleted a slot with a range.
func (r *run) cleared(at int) bool {
	return slices.ContainsFunc(r.wrote, func(w entryOf) bool {
		return w.last != "" && slot(w.key) <= at && at <= slot(w.last)
	})
}

// scan reads a range, slot by slot, and returns the first n keys that it shows.
func (r *run) scan(first, last string, n int) (found []entryOf) {
	from, end := slot(first), slot(last)+1 // the slot behind the last key is not in it
	need := r.need(first, last, n)
	r.ask(from, request{end, need})
	for p, have := from, 0; p < end && (n == 0 || have < need); {
		q := p
		switch {
		case r.cleared(p):
			p++
			continue
		case r.ranges.read[p]:
			q++
		case r.ranges.known[p]:
			for q < end && r.ranges.known[q] && !r.ranges.read[q] && !r.cleared(q) {
				q++
			}
			r.take(p, r.limited(r.pin, p, q, need-have, n))
			continue
		default:
			for q < end && !r.ranges.read[q] && !r.cleared(q) {
				q++
			}
			if r.pin == nil || !levels[r.tx.level].snapshot {
				r.pin, r.pinRev = maps.Clone(r.state), r.rev
			}
			*r.calls++
			r.take(p, r.limited(r.pin, p, q, need-have, n))
			continue
		}
		if r.ranges.shown[p] {
			have++
		}
		p = q
	}
	return r.visible(first, last, n)
}

// need is how many keys of the store have to be known for n to be left.
func (r *run) need(first, last string, n int) int {
	if n == 0 {
		return 0
	}
	in := entryOf{key: first, last: last}
	for _, w := range r.wrote {
		if w.last == "" && w.value == "" && in.has(w.key) {
			n++
		}
	}
	if !levels[r.tx.level].snapshot {
		for key, e := range r.reads {
			if r.single[key] && in.has(key) && e.rev == 0 {
				n++
			}
		}
	}
	return n
}

// limited is the end of the slots from p to before q that hold no more than limit keys.
func (r *run) limited(state map[string]entry, p, q, limit, n int) int {
	count := 0
	for i := p; i < q; i++ {
		if key, ok := keyAt(i); ok && state[key].rev != 0 {
			if count++; n > 0 && count > limit {
				return r.afterKey(state, p, limit)
			}
		}
	}
	return q
}

// afterKey is the slot behind the n-th key from p on.
func (r *run) afterKey(state map[string]entry, p, n int) int {
	for i := p; ; i++ {
		if key, ok := keyAt(i); ok && state[key].rev != 0 {
			if n--; n == 0 {
				return i + 1
			}
		}
	}
}

// take reads the slots from p to before q at the pin.
func (r *run) take(p, q int) {
	for i := p; i < q; i++ {
		r.ranges.read[i] = true
		key, ok := keyAt(i)
		if !ok {
			continue
		}
		r.ranges.shown[i] = r.pin[key].rev != 0
		if _, read := r.reads[key]; !read {
			r.reads[key] = r.pin[key]
		}
	}
}

// visible are the first n keys of a range with the attempt's own writes.
func (r *run) visible(first, last string, n int) (found []entryOf) {
	for i := slot(first); i <= slot(last) && (n == 0 || len(found) < n); i += 2 {
		key, _ := keyAt(i)
		value := r.reads[key].value
		if w := r.written(key); w >= 0 {
			value = r.wrote[w].value
		}
		if value != "" {
			found = append(found, entryOf{key: key, value: value})
		}
	}
	return found
}

func (r *run) ask(from int, q request) {
	if r.ranges.asked == nil {
		r.ranges.asked = map[int]request{}
	}
	if before, ok := r.ranges.asked[from]; ok {
		q.end = max(q.end, before.end)
		if q.limit == 0 || before.limit == 0 {
			q.limit = 0
		} else {
			q.limit = max(q.limit, before.limit)
		}
	}
	r.ranges.asked[from] = q
}

// carry leaves to the next attempt what a conflict's answer says of the ranges that were asked for.
func (g *ranges) carry(state map[string]entry) {
	var known [slots]bool
	for from, q := range g.asked {
		r := run{}
		for i := from; i < r.limited(state, from, q.end, q.limit, q.limit); i++ {
			known[i] = true
		}
	}
	g.known = known
}

// spelled are the writes as they are sent: a range without the keys that are written by themselves.
func (r *run) spelled() (writes []entryOf) {
	for _, w := range r.wrote {
		if w.last == "" {
			writes = append(writes, w)
			continue
		}
		parts := 1
		for _, single := range r.wrote {
			if single.last != "" || !w.has(single.key) {
				continue
			}
			if parts++; single.key == w.key {
				parts-- // nothing lies before it
			}
			if single.key == w.last {
				parts-- // nothing lies behind it
			}
		}
		for range parts {
			writes = append(writes, entryOf{key: w.key})
		}
	}
	return writes
}

// effects are the writes key by key.
func (r *run) effects() (writes []entryOf) {
	for i := range slots / 2 {
		key := fmt.Sprint(i)
		if w := r.written(key); w >= 0 {
			writes = append(writes, entryOf{key: key, value: r.wrote[w].value})
		}
	}
	return writes
}
