package workload

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestArrivals(t *testing.T) {
	overtaken := func(first, second string, gap time.Duration, failures int) bool {
		var q arrivals
		for range failures {
			q.leave(q.arrive("a", "", 0, -1))
		}
		earlier := q.arrive("a", first, 0, -1)
		q.serve(q.arrive("a", second, gap, -1))
		return q.serve(earlier).overtaken
	}

	assert.True(t, overtaken("", "", time.Second, 0))
	assert.True(t, overtaken("", "r", time.Second, 0))
	assert.False(t, overtaken("", "", instant, 0), "they have asked together")
	assert.False(t, overtaken("r", "r", time.Second, 0), "they hold together")
	assert.False(t, overtaken("", "r", time.Second, overloadFailures))
	assert.True(t, overtaken("", "", time.Second, overloadFailures), "an overload does not reorder writers")
}

func TestArrivals_WithMaxWait(t *testing.T) {
	const s = time.Second
	overtaken := func(unshared bool, first, second time.Duration) bool {
		var q arrivals
		q.unshared.Store(unshared)
		earlier := q.arrive("a", "", 0, first)
		q.serve(q.arrive("a", "", s, second))
		return q.serve(earlier).overtaken
	}

	assert.False(t, overtaken(true, -1, 0))
	assert.False(t, overtaken(true, 0, -1))
	assert.True(t, overtaken(true, s, s), "both stay in the local queue")
	assert.True(t, overtaken(false, -1, 0))
}
