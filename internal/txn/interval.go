package txn

import (
	"cmp"
	"fmt"
	"strings"

	v3 "go.etcd.io/etcd/client/v3"
)

// Interval is the keys from begin up to, but not including, end. A begin of "" is the first key of all.
type Interval struct{ begin, end string }

// unbounded is the end of an interval without an upper bound, as in etcd.
const unbounded = "\x00"

// NewInterval returns the interval from begin to end. It panics if no key can lie in it, because that is a
// mistake of the program; method names the function that was called.
func NewInterval(method, begin, end string) Interval {
	if end != unbounded && end <= begin {
		panic(fmt.Sprintf("concurrency: %s: begin %q must be less than end %q", method, begin, end))
	}
	if begin == "\x00" { // there is no key between "" and "\x00"
		begin = ""
	}
	return Interval{strings.Clone(begin), strings.Clone(end)}
}

// from returns the interval of all keys from begin on.
func from(begin string) Interval { return Interval{begin, unbounded} }

// first is the first key that can lie in the interval: the servers refuse the empty key.
func (iv Interval) first() string { return cmp.Or(iv.begin, "\x00") }

func (iv Interval) contains(key string) bool {
	return iv.begin <= key && (iv.end == unbounded || key < iv.end)
}

// reaches reports whether the interval ends at the key or later.
func (iv Interval) reaches(key string) bool { return iv.end == unbounded || key <= iv.end }

func (iv Interval) covers(other Interval) bool {
	return iv.begin <= other.begin && maxEnd(iv.end, other.end) == iv.end
}

// String is a key, if end is "", or "[begin, end)".
func (iv Interval) String() string {
	if iv.end == "" {
		return iv.begin
	}
	return fmt.Sprintf("[%s, %s)", iv.begin, iv.end)
}

// minEnd returns the smaller of two ends. unbounded is the greatest, although its text is small.
func minEnd(a, b string) string {
	if a == unbounded || b != unbounded && b < a {
		return b
	}
	return a
}

func maxEnd(a, b string) string {
	if minEnd(a, b) == a {
		return b
	}
	return a
}

// successor returns the key that directly follows key.
func successor(key string) string { return key + "\x00" }

// query asks for one key, if end is "", or for the first keys of an interval.
type query struct {
	Interval
	limit int // number of keys of an interval; 0: all
}

// get returns the arguments of a Get that returns a page of keys at most. The response may therefore end before
// the interval does.
func (q query) get(page int, opts ...v3.OpOption) (key string, all []v3.OpOption) {
	if q.end == "" {
		return q.begin, opts
	}
	return q.first(), append([]v3.OpOption{v3.WithRange(q.end), v3.WithLimit(int64(q.size(page)))}, opts...)
}

func (q query) op(page int, opts ...v3.OpOption) v3.Op {
	key, opts := q.get(page, opts...)
	return v3.OpGet(key, opts...)
}

func (q query) size(page int) int {
	if q.limit == 0 {
		return page
	}
	return min(q.limit, page)
}

// extent returns the options with which a watch of the first key covers the query.
func (q query) extent() []v3.OpOption {
	if q.end == "" {
		return nil
	}
	return []v3.OpOption{v3.WithRange(q.end)}
}
