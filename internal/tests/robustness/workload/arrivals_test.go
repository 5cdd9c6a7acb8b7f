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
			q.leave(q.arrive("a", "", 0))
		}
		earlier := q.arrive("a", first, 0)
		q.serve(q.arrive("a", second, gap))
		return q.serve(earlier).overtaken
	}

	assert.True(t, overtaken("", "", time.Second, 0))
	assert.True(t, overtaken("", "r", time.Second, 0))
	assert.False(t, overtaken("", "", instant, 0), "they have asked together")
	assert.False(t, overtaken("r", "r", time.Second, 0), "they hold together")
	assert.False(t, overtaken("", "r", time.Second, overloadFailures))
	assert.True(t, overtaken("", "", time.Second, overloadFailures), "an overload does not reorder writers")
}
