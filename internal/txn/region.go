package txn

// A region is a union of intervals. The zero value is empty.
type region struct {
	parts index[Interval] // by their begin; they neither overlap nor touch
}

func (r *region) add(iv Interval) {
	if left, ok := r.parts.before(iv.begin); ok && left.reaches(iv.begin) {
		iv.begin = left.begin
	}
	for _, part := range r.parts.within(from(iv.begin)) {
		if !iv.reaches(part.begin) {
			break
		}
		iv.end = maxEnd(iv.end, part.end)
	}

	r.parts.clear(iv)
	r.parts.set(iv.begin, iv)
}

func (r *region) contains(key string) bool {
	_, inside := r.head(from(key))
	return inside
}

// head returns the longest beginning of an interval that lies wholly inside the region or wholly outside.
func (r *region) head(iv Interval) (head Interval, inside bool) {
	if part, ok := r.parts.atOrBefore(iv.begin); ok && part.contains(iv.begin) {
		return Interval{iv.begin, minEnd(iv.end, part.end)}, true
	}
	if next, ok := r.parts.first(iv); ok {
		iv.end = next.begin
	}
	return iv, false
}
