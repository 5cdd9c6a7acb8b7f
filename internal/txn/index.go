package txn

import (
	"iter"
	"slices"
	"strings"
)

// An index is a map that keeps its keys in order. The zero value is empty.
//
// It is a sorted slice, cut into blocks so that an insertion moves few items however many there are.
type index[V any] struct {
	blocks [][]item[V] // none is empty
}

type item[V any] struct {
	key   string
	value V
}

// maxBlock is the length at which a block is split.
const maxBlock = 512

// keySet is an index without values.
type keySet = index[struct{}]

func (x *index[V]) empty() bool { return len(x.blocks) == 0 }

// find returns the block and the position in it at which the key is, or would be inserted. That is the
// beginning of a block only if the key is there, or if it precedes all others.
func (x *index[V]) find(key string) (block, i int, found bool) {
	block, found = slices.BinarySearchFunc(x.blocks, key, func(b []item[V], key string) int {
		return strings.Compare(b[0].key, key)
	})
	if found || block == 0 {
		return block, 0, found
	}

	block--
	i, found = slices.BinarySearchFunc(x.blocks[block], key, func(it item[V], key string) int {
		return strings.Compare(it.key, key)
	})
	return block, i, found
}

// get returns the value of the key, or the zero value.
func (x *index[V]) get(key string) (value V) {
	if block, i, found := x.find(key); found {
		value = x.blocks[block][i].value
	}
	return value
}

// before returns the value of the greatest key that is less than key.
func (x *index[V]) before(key string) (value V, ok bool) {
	switch block, i, _ := x.find(key); {
	case i > 0:
		return x.blocks[block][i-1].value, true
	case block > 0:
		previous := x.blocks[block-1]
		return previous[len(previous)-1].value, true
	}
	return value, false
}

// atOrBefore is like before, but prefers the key itself.
func (x *index[V]) atOrBefore(key string) (value V, ok bool) {
	if block, i, found := x.find(key); found {
		return x.blocks[block][i].value, true
	}
	return x.before(key)
}

// first returns the value of the least key in an interval.
func (x *index[V]) first(iv Interval) (value V, ok bool) {
	for _, value := range x.within(iv) {
		return value, true
	}
	return value, false
}

func (x *index[V]) set(key string, value V) {
	block, i, found := x.find(key)
	if found {
		x.blocks[block][i].value = value
		return
	}
	if x.empty() {
		x.blocks = append(x.blocks, nil)
	}

	items := slices.Insert(x.blocks[block], i, item[V]{key, value})
	x.blocks[block] = items
	if len(items) == maxBlock {
		x.blocks[block] = items[:maxBlock/2]
		x.blocks = slices.Insert(x.blocks, block+1, slices.Clone(items[maxBlock/2:]))
	}
}

func (x *index[V]) delete(key string) {
	block, i, found := x.find(key)
	if !found {
		return
	}

	x.blocks[block] = slices.Delete(x.blocks[block], i, i+1)
	if len(x.blocks[block]) == 0 {
		x.blocks = slices.Delete(x.blocks, block, block+1)
	}
}

// clear deletes the keys of an interval.
func (x *index[V]) clear(iv Interval) {
	var keys []string
	for key := range x.within(iv) {
		keys = append(keys, key)
	}
	for _, key := range slices.Backward(keys) { // from the end, so that few items move
		x.delete(key)
	}
}

// within yields the items of an interval in order. The index must not change meanwhile.
func (x *index[V]) within(iv Interval) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) {
		block, i, _ := x.find(iv.begin)
		for _, items := range x.blocks[block:] {
			for _, it := range items[i:] {
				if !iv.contains(it.key) {
					return
				}
				if !yield(it.key, it.value) {
					return
				}
			}
			i = 0
		}
	}
}

func (x *index[V]) all() iter.Seq2[string, V] { return x.within(from("")) }

// count returns the number of keys in an interval, without visiting them.
func (x *index[V]) count(iv Interval) int {
	first, skipped, _ := x.find(iv.begin)
	last, n := len(x.blocks), 0
	if iv.end != unbounded {
		last, n, _ = x.find(iv.end)
	}

	for _, items := range x.blocks[first:last] {
		n += len(items)
	}
	return n - skipped
}
