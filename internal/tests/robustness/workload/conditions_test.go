package workload

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestConditions(t *testing.T) {
	c := newConditions(true)
	c.Disturb(Span{10, 20}, true)
	c.Disturb(Span{30, 40}, false)
	c.SetRoundTrip(50, 5)
	c.SetRoundTrip(60, 0)

	assert.True(t, c.renewable(Span{21, 49}, 0), "other calls are affected, renewals are not")
	assert.False(t, c.renewable(Span{15, 49}, 0))
	assert.False(t, c.renewable(Span{5, 15}, 0))
	assert.False(t, c.renewable(Span{21, 55}, 4), "too long a round trip")
	assert.False(t, c.renewable(Span{55, 70}, 4), "which began before")
	assert.True(t, c.renewable(Span{21, 55}, 5))
	assert.True(t, c.renewable(Span{61, 99}, 0))

	assert.EqualValues(t, 10, c.longestUndisturbed(Span{20, 40}))
	assert.EqualValues(t, 39, c.longestUndisturbed(Span{41, 80}), "round trips do no harm")
	assert.EqualValues(t, 20, c.longestCalm(Span{10, 35}, 5))
	assert.EqualValues(t, 60, c.longestCalm(Span{0, 100}, 5), "from 40 on")
	assert.EqualValues(t, 35, c.longestCalm(Span{0, 100}, 4), "from 65 on, when what was under way has arrived")
	assert.Zero(t, c.longestCalm(Span{32, 35}, 5))

	c.Silence(Span{80, 90})
	assert.True(t, c.renewable(Span{61, 99}, 0), "there is another connection")
	assert.True(t, c.undisturbed(Span{61, 99}))
	assert.EqualValues(t, 19, c.longestCalm(Span{61, 99}, 5))
	assert.True(t, c.halfSilent(Span{61, 99}))
	assert.False(t, c.halfSilent(Span{61, 79}))

	always := newConditions(false)
	assert.False(t, always.undisturbed(Span{61, 99}), "in real time nobody knows")
	assert.Zero(t, always.longestCalm(Span{61, 99}, 5))
}
