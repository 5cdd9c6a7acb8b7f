package contention

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// A tolerance says how much worse than upstream a row may be.
type tolerance struct {
	throughput float64 // the least ratio
	missed     float64 // further deadlines, of 100
	latency    float64 // the greatest ratio, once a burst is over
}

func toleranceOf(r row) tolerance {
	// If requests differ in their latency, the more transactions race, the sooner one is lucky. That is
	// a limit in docs/performance.md.
	if r.jitter > 10 || r.server == lopsided {
		return tolerance{throughput: 0.75, missed: 10, latency: 3}
	}
	return tolerance{throughput: 0.9, missed: 2, latency: 2}
}

// judge applies the rules to the results of a row.
func judge(t *testing.T, r row, upstream, here result) {
	allowed := toleranceOf(r)
	assert.GreaterOrEqual(t, here.loop.perSecond/upstream.loop.perSecond, allowed.throughput, "throughput in a loop")
	assert.GreaterOrEqual(t, here.burst.perSecond/upstream.burst.perSecond, allowed.throughput, "throughput in a burst")

	assert.LessOrEqual(t, here.steady.missed-upstream.steady.missed, allowed.missed, "missed deadlines")
	assert.LessOrEqual(t, here.overload.missed-upstream.overload.missed, allowed.missed, "missed deadlines in an overload")

	slower := here.steady.settled.Seconds() / upstream.steady.settled.Seconds()
	assert.LessOrEqual(t, slower, allowed.latency, "latency after a burst")

	if r == with(busy, goroutines(r.goroutines)) && r.goroutines >= 16 {
		assert.GreaterOrEqual(t, here.loop.perSecond/upstream.loop.perSecond, 3.0, "a hot counter on a saturated server")
	}
}
