package contention

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// judge applies the rules to the results of a row.
func judge(t *testing.T, r row, upstream, here result) {
	assert.GreaterOrEqual(t, here.loop.perSecond/upstream.loop.perSecond, 0.9, "throughput in a loop")
	assert.GreaterOrEqual(t, here.burst.perSecond/upstream.burst.perSecond, 0.9, "throughput in a burst")

	assert.LessOrEqual(t, here.steady.missed, upstream.steady.missed+2, "missed deadlines")
	assert.LessOrEqual(t, here.overload.missed, upstream.overload.missed+2, "missed deadlines in an overload")

	assert.LessOrEqual(t, here.steady.settled, 2*upstream.steady.settled, "latency after a burst")

	if r == with(busy, goroutines(r.goroutines)) && r.goroutines >= 16 {
		assert.GreaterOrEqual(t, here.loop.perSecond/upstream.loop.perSecond, 3.0, "a hot counter on a saturated server")
	}
}
