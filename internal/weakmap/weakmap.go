// Package weakmap provides a map that does not keep its values alive.
//
// It relies on its users to keep the values that they need. The garbage collector takes the others.
package weakmap

import (
	"iter"
	"weak"
)

// Map holds weak pointers to its values. The zero value is an empty map. It is not safe for concurrent use.
type Map[K comparable, V any] struct {
	ptrs  map[K]weak.Pointer[V]
	limit int // number of entries at which those without a value are removed
}

// Get returns the value of the key, or stores a fresh one if there is none any more.
//
// It also removes entries without a value, whenever the size of the map has doubled. A cleanup function of the
// runtime could do that too, but the runtime would start a goroutine for it that never ends.
func (m *Map[K, V]) Get(key K, fresh func() *V) *V {
	// A key without an entry has the zero pointer, whose value is nil.
	if v := m.ptrs[key].Value(); v != nil {
		return v
	}
	if len(m.ptrs) >= m.limit {
		for k, p := range m.ptrs {
			if p.Value() == nil {
				delete(m.ptrs, k)
			}
		}
		m.limit = 2*len(m.ptrs) + 8
	}
	if m.ptrs == nil {
		m.ptrs = map[K]weak.Pointer[V]{}
	}
	v := fresh()
	m.ptrs[key] = weak.Make(v)
	return v
}

// Load returns the value of the key, or nil if there is none.
func (m *Map[K, V]) Load(key K) *V { return m.ptrs[key].Value() }

// Delete removes the key.
func (m *Map[K, V]) Delete(key K) { delete(m.ptrs, key) }

// All returns the values that are still alive, with their keys.
func (m *Map[K, V]) All() iter.Seq2[K, *V] {
	return func(yield func(K, *V) bool) {
		for key, p := range m.ptrs {
			if v := p.Value(); v != nil && !yield(key, v) {
				return
			}
		}
	}
}
